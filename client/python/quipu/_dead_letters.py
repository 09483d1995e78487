"""A group's dead letters (docs/formats/dead-letters.md), and what a member remembers of them.

The member learns only by reading their topic, so it sees its own writes and an operator's in order.
"""

import asyncio
import json
import uuid
from collections.abc import Awaitable, Callable
from contextlib import suppress
from typing import Any, NamedTuple

from . import _calls
from ._errors import QuipuError
from ._session import Session, Steps

Json = dict[str, Any]
Run = Callable[[Steps[Any]], Awaitable[Any]]
# Events that are handled in order: those of one key in one partition, or one without a key.
Sequence = tuple[int, str | None, str | None, int]

APPEND_CHARACTERS = 1 << 20
ERROR_CHARACTERS_MAX = 2000


class Stored(NamedTuple):
    status: str
    offset: int
    """In the topic of the dead letters."""


class DeadLetters:
    def __init__(self, client: Session, run: Run, group: str, topic: str) -> None:
        self._client, self._run, self._topic = client, run, topic
        self._own_topic = f"{group}.dead-letters"
        self._cursor: str | None = None
        self._reading = asyncio.Lock()
        self._origins: dict[str, tuple[Sequence, int]] = {}
        self.by_sequence: dict[Sequence, dict[int, Stored]] = {}
        """The letters by the offsets of their events."""

    async def create(self) -> None:
        settings = {"cleanup.policy": "compact", "max.batch.bytes": "33554432"}
        try:
            await self.refresh()
        except QuipuError as error:
            if error.code != "UNKNOWN_TOPIC":
                raise
            await self._run(_calls.create_topic(self._client, self._own_topic, settings=settings))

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

    def next_due(self, sequence: Sequence, in_order: bool) -> int | None:
        """The offset of the sequence's next event to handle again."""
        letters = self.by_sequence.get(sequence)
        if letters and letters[first := min(letters)].status != "failed":
            return first
        if letters and not in_order:
            return min((at for at, it in letters.items() if it.status == "retry"), default=None)
        return None

    async def get(self, sequence: Sequence, offset: int) -> Json | None:
        """`None` if the letter has been replaced or erased."""
        stored = self.by_sequence[sequence][offset]
        records = (await self._read({"from": stored.offset, "limit": 1}))["events"]
        if records and records[0]["offset"] == stored.offset:
            return letter_of(records[0])
        if self.by_sequence.get(sequence, {}).get(offset) == stored:
            del self.by_sequence[sequence][offset]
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
        if known := self._origins.pop(record["key"], None):
            sequence, offset = known
            self.by_sequence.get(sequence, {}).pop(offset, None)
            if not self.by_sequence.get(sequence):
                self.by_sequence.pop(sequence, None)
        if (letter := letter_of(record)) and letter["event"]["topic"] == self._topic:
            sequence, offset = sequence_of(letter["event"]), letter["event"]["offset"]
            self._origins[record["key"]] = (sequence, offset)
            stored = Stored(letter["status"], record["offset"])
            self.by_sequence.setdefault(sequence, {})[offset] = stored


def sequence_of(event: Json) -> Sequence:
    key, binary = event["key"], event.get("key_base64")
    return event["partition"], key, binary, event["offset"] if key is binary is None else 0


def origin_of(event: Json) -> str:
    return f"{event['topic']}/{event['partition']}:{event['offset']}"


def letter_of(record: Json) -> Json | None:
    """`None` for a tombstone, or a record that is no dead letter."""
    with suppress(KeyError, TypeError, ValueError):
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
