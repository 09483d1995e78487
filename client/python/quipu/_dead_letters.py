"""A group's dead letters (docs/formats/dead-letters.md), and what a member remembers of them.

The member learns only by reading their topic, so it sees its own writes and an operator's in order.
A letter is *lost* if its topic no longer has its event, because it was restored or created again.
Such a letter stands for no event that is read now, and holds none up.
"""

import asyncio
import json
import math
import uuid
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any, NamedTuple

from . import _calls
from ._errors import QuipuError
from ._session import Session, Steps
from ._types import Topic

Json = dict[str, Any]
Run = Callable[[Steps[Any]], Awaitable[Any]]
# Events that are handled in order: those of one key in one partition, or one without a key.
Sequence = tuple[int, str | None, str | None, int]

APPEND_CHARACTERS = 1 << 20
ERROR_CHARACTERS_MAX = 2000


class Stored(NamedTuple):
    offset: int
    """Of its event."""
    stored_at: int
    """Its offset in the topic of the dead letters."""
    origin: str
    status: str
    topic_id: str | None
    content: int
    """Recognizes its event if there is no topic id, as in letters of earlier releases."""


class DeadLetters:
    def __init__(self, client: Session, run: Run, group: str, topic: str) -> None:
        self._client, self._run, self._topic = client, run, topic
        self._own_topic = f"{group}.dead-letters"
        self._cursor: str | None = None
        self._reading = asyncio.Lock()
        self._origins: dict[str, Sequence] = {}
        self.by_sequence: dict[Sequence, dict[str, Stored]] = {}
        """The letters by their origins."""
        self.described: Topic | None = None
        """The topic whose events the member reads."""

    async def create(self) -> None:
        settings = {
            "cleanup.policy": "compact",
            "max.batch.bytes": "33554432",
            "segment.ms": "600000",
        }
        try:
            await self.refresh()
        except QuipuError as error:
            if error.code != "UNKNOWN_TOPIC":
                raise
            await self._run(_calls.create_topic(self._client, self._own_topic, settings=settings))

    async def describe(self) -> Topic:
        topic: Topic = await self._run(_calls.describe_topic(self._client, self._topic))
        return topic

    async def refresh(self) -> None:
        """Reads all that was written before this call."""
        async with self._reading:
            page: Json = {"more": True}
            while page["more"]:
                page = await self._read({"cursor": self._cursor})
                # A cursor has a part for each partition.
                if page["cursor"].count("_") > 1:
                    detail = f"{self._own_topic} must have one partition"
                    problem = {"code": "INVALID_ARGUMENT", "detail": detail, "outcome": "definite"}
                    raise QuipuError(problem | {"retriable": False})
                for record in page["events"]:
                    self._apply(record)
                self._cursor = page["cursor"]

    def identified(self, event: Json) -> Json:
        """Adds what a new letter needs to tell its event from others that had its offset."""
        if topic_id := self._first_topic_id(event):
            event = event | {"topic_id": topic_id}
        # Earlier releases read only letters with the plain origin, so that is used if it is free.
        if origin_of(event) in self._origins:
            event = event | {"origin": f"{origin_of(event)}@{topic_id or ''}"}
        return event

    def has(self, sequence: Sequence, event: Json) -> bool:
        """Whether an event that was read is a dead letter."""
        if not (letters := self.by_sequence.get(sequence)):
            return False
        origin, topic_id = origin_of(event), self._first_topic_id(event)
        found = filter(None, map(letters.get, [origin, f"{origin}@{topic_id or ''}"]))
        return any(
            it.topic_id == topic_id if it.topic_id and topic_id else it.content == content_of(event)
            for it in found
        )

    def has_before(self, sequence: Sequence, offset: int) -> bool:
        return any(it.offset < offset for it in self._split(sequence)[0])

    def next_due(self, sequence: Sequence, in_order: bool) -> Stored | None:
        """The sequence's next letter to handle."""
        current, lost = self._split(sequence)
        # A lost letter keeps its place behind the earlier ones that a restore has kept.
        for own, ahead in (current, []), (lost, current):
            first = min(own, default=None)
            is_behind = first and any(it.offset < first.offset for it in ahead)
            if first and first.status != "failed" and not is_behind:
                return first
            if not in_order and (retries := [it for it in own if it.status == "retry"]):
                return min(retries)
        return None

    async def get(self, sequence: Sequence, stored: Stored) -> Json | None:
        """`None` if the letter has been replaced or erased."""
        records = (await self._read({"from": stored.stored_at, "limit": 1}))["events"]
        if records and records[0]["offset"] == stored.stored_at:
            return letter_of(records[0])
        if self.by_sequence.get(sequence, {}).get(stored.origin) == stored:
            self._forget(stored.origin)
        return None

    async def put(self, events: list[Json], status: str, attempts: int, error: str) -> None:
        error = error[:ERROR_CHARACTERS_MAX].encode(errors="replace").decode()
        batch: list[Json] = []
        characters = 0
        for event in events:
            event, size = writable(event)
            if batch and characters + size > APPEND_CHARACTERS:
                await self._run(_calls.append(self._client, self._own_topic, batch))
                batch, characters = [], 0
            data = {"status": status, "attempts": attempts, "error": error, "event": event}
            batch.append(attributes_of(event) | {"data": data})
            characters += size
        await self._run(_calls.append(self._client, self._own_topic, batch))
        await self.refresh()

    async def remove(self, event: Json) -> None:
        await self._run(_calls.append(self._client, self._own_topic, attributes_of(event)))
        await self.refresh()

    def _read(self, query: Json) -> Awaitable[Any]:
        path = f"/v1/topics/{_calls.segment(self._own_topic)}/events"
        return self._run(self._client._call("GET", path, query))

    def _apply(self, record: Json) -> None:
        origin = record["key"]
        self._forget(origin)
        if (letter := letter_of(record)) and (event := letter["event"])["topic"] == self._topic:
            sequence = self._origins[origin] = sequence_of(event)
            identity = event.get("topic_id"), content_of(event)
            stored = Stored(event["offset"], record["offset"], origin, letter["status"], *identity)
            self.by_sequence.setdefault(sequence, {})[origin] = stored

    def _forget(self, origin: str) -> None:
        if sequence := self._origins.pop(origin, None):
            del self.by_sequence[sequence][origin]
            if not self.by_sequence[sequence]:
                del self.by_sequence[sequence]

    def _first_topic_id(self, event: Json) -> str | None:
        ends = shared_ends(self.described, event["partition"])
        return next((id for id, end in ends.items() if event["offset"] < end), None)

    def _split(self, sequence: Sequence) -> tuple[list[Stored], list[Stored]]:
        """The sequence's letters whose events the topic has, and the lost ones."""
        current: list[Stored] = []
        lost: list[Stored] = []
        if letters := self.by_sequence.get(sequence):
            ends = shared_ends(self.described, sequence[0])
            for it in letters.values():
                is_lost = it.topic_id and ends and it.offset >= ends.get(it.topic_id, 0)
                (lost if is_lost else current).append(it)
        return current, lost


def sequence_of(event: Json) -> Sequence:
    key, binary = event["key"], event.get("key_base64")
    return event["partition"], key, binary, event["offset"] if key is binary is None else 0


def origin_of(event: Json) -> str:
    """The key of its letter."""
    return event.get("origin") or f"{event['topic']}/{event['partition']}:{event['offset']}"


def content_of(event: Json) -> int:
    return hash(repr([event.get(name) for name in ("id", "time", "data", "data_base64")]))


def shared_ends(topic: Topic | None, partition: int) -> dict[str, float]:
    """Below which offset a partition has the events of each topic id, the oldest first."""
    if not (topic and topic.id):
        return {}
    ends: dict[str, float] = {
        it.id: it.end_offsets[partition] if partition < len(it.end_offsets) else 0
        for it in reversed(topic.ancestors)
    }
    return ends | {topic.id: math.inf}


def letter_of(record: Json) -> Json | None:
    """`None` for a tombstone, or a record that is no dead letter."""
    with suppress(AttributeError, KeyError, TypeError, ValueError):
        # Data that is nested deeply comes as text.
        letter: Json = json.loads(record["data"]) if "error" in record else record["data"]
        is_known = letter["status"] in ("failed", "waiting", "retry")
        if is_known and origin_of(letter["event"]) == record["key"]:
            return letter
    return None


def attributes_of(event: Json) -> Json:
    """Without data, these make a tombstone."""
    links = {"causationid": event["id"], "correlationid": event["correlationid"] or event["id"]}
    return {
        "specversion": "1.0",
        "id": str(uuid.uuid4()),
        "source": "/dead-letters",
        "type": "quipu.dead-letter",
        "subject": origin_of(event),
    } | {name: link for name, link in links.items() if link and link.isprintable()}


def writable(event: Json) -> tuple[Json, int]:
    """Returns the event and its size. Data that Python can read but not write becomes text."""
    try:
        return event, len(json.dumps(event, ensure_ascii=False, allow_nan=False).encode())
    except (TypeError, ValueError):
        return writable(event | {"data": json.dumps(event["data"], default=str)})
