"""The client's calls, without I/O. Both clients make methods of these functions."""

import re
from base64 import b64encode
from collections.abc import Mapping, Sequence
from dataclasses import KW_ONLY, dataclass
from datetime import datetime
from functools import partial
from typing import Any, NamedTuple, TypedDict
from urllib.parse import quote
from uuid import UUID

from ._errors import AccessError, QuipuError
from ._session import Session, Steps, outlasting, warn
from ._types import (
    Ancestor,
    Appended,
    Event,
    HeldBack,
    Json,
    KeyEvents,
    KeyVersion,
    Page,
    Placed,
    State,
    Topic,
    rfc3339,
    text_or_bytes,
)

Key = str | bytes | UUID
Topics = str | Sequence[str]
Moment = int | str | datetime
# One or several of these: a `NewEvent`, an object of the client's `types`, a CloudEvent as a dict.
Events = Any

LONG_POLL_SECONDS = 5.0
VERSION_MAX = (1 << 63) - 1
HELD_BACK_FIELDS = ("topic", "partition", "reason")
UNITS = {"ms": 1, "s": 1000, "m": 60_000, "h": 3_600_000, "d": 86_400_000}
UNITS |= {"KiB": 1 << 10, "MiB": 1 << 20, "GiB": 1 << 30, "TiB": 1 << 40}


class ReadOptions(TypedDict, total=False):
    where: str | None
    start: Moment
    cursor: str | None
    partitions: str | None
    ordered: bool


class Stored(NamedTuple):
    """A key's events as a node has sent them."""

    events: list[Json]
    version: int
    token: str | None


@dataclass(frozen=True)
class Part:
    """The arguments of one `append`, for `append_atomic`. Without events it is only a condition."""

    topic: str
    events: Events = ()
    _: KW_ONLY
    key: Key | None = None
    expected_version: int | None = None


@dataclass(frozen=True, kw_only=True)
class LoadedPart(Part):
    """With the token of `load_stored`, a success proves that the load was current."""

    token: str | None


def create_topic(
    self: Session,
    name: str,
    *,
    partitions: int | None = None,
    settings: Mapping[str, str] | None = None,
) -> Steps[None]:
    """Creates a topic, by default with one partition, unless one of this name exists.

    Warns if that has other partitions or settings, and raises if it lacks `ids=unique`.
    """
    settings = dict(settings or {})
    topic = {"name": name, "partitions": partitions, "settings": settings}
    try:
        yield from self._call("POST", "/v1/topics", body=topic)
        return
    except QuipuError as error:
        if error.code != "TOPIC_EXISTS":
            raise
        problem = error.problem
    if not (partitions or settings):
        return
    try:
        existing = yield from describe_topic(self, name)
    except AccessError as error:
        warn(f"topic {name} exists, perhaps with other settings: {error}")
        return
    if differences := _differences(existing, partitions, settings):
        detail = f"topic {name} exists with {', '.join(differences)}"
        # Without unique ids, each repeat of an append would be stored again.
        if settings.get("ids") == "unique" != existing.settings.get("ids"):
            raise QuipuError(problem | {"detail": detail})
        warn(detail)


def describe_topic(self: Session, name: str) -> Steps[Topic]:
    """Returns a topic's id and settings, and what it was restored or recovered from."""
    it = yield from self._call("GET", f"/v1/topics/{segment(name)}")
    listed = it.get("ancestors", [])
    ancestors = [Ancestor(one["id"], one["as_of_ms"], one["end_offsets"]) for one in listed]
    return Topic(name, it.get("id"), it["partitions"], it["replicas"], it["settings"], ancestors)


def append(
    self: Session,
    topic: str,
    events: Events,
    *,
    key: Key | None = None,
    expected_version: int | None = None,
) -> Steps[Appended]:
    """Appends events once, those of one key atomically. A mapping is a whole CloudEvent.

    Raises `ConflictError` unless their key has `expected_version`, which is 0 for a new key.
    """
    return append_after_load(self, topic, events, key, expected_version, None)


def append_after_load(
    self: Session,
    topic: str,
    events: Events,
    key: Key | None,
    expected_version: int | None,
    token: str | None,
) -> Steps[Appended]:
    """With the token of `load_stored`, a success also proves that the load was current."""
    body = self._cloud_events(events)
    path, query = _resource(topic, key)
    query |= {"load_token": token}
    with self._idempotency() as headers:
        headers["Content-Type"] = "application/cloudevents-batch+json"
        if expected_version is not None:
            headers["If-Match"] = f'"{expected_version}"'
        answer = yield from self._call("POST", f"{path}/events", query, body, headers)
    return appended_of(answer)


def append_atomic(
    self: Session, *parts: Part, commit: Mapping[str, Any] | None = None
) -> Steps[list[Appended]]:
    """Appends all parts or none, once. `commit` is a consumer's `current_commit()`."""
    body = [
        {
            "topic": part.topic,
            "events": self._cloud_events(part.events),
            "key_base64": None if part.key is None else _base64(part.key),
            "expected_version": part.expected_version,
            **({"load_token": part.token} if isinstance(part, LoadedPart) and part.token else {}),
        }
        for part in parts
    ]
    with self._idempotency() as headers:
        request = {**(commit or {}), "parts": body}
        answer = yield from self._call("POST", "/v1/append", {}, request, headers)
    return [appended_of(part) for part in answer["parts"]]


def erase(
    self: Session, topic: str, key: Key | None = None, *, tag: str | None = None, now: bool = False
) -> Steps[int]:
    """Erases all events that a key or a tag has so far.

    Returns the erasure's id once they are hidden.
    """
    if (key is None) == (tag is None):
        raise TypeError("an erasure takes either a key or a tag")
    body = {"tag": tag, "now": now} if key is None else {"key_base64": _base64(key), "now": now}
    answer = yield from self._call("POST", f"/v1/topics/{segment(topic)}/erasures", body=body)
    return int(answer["id"])


def page(
    self: Session,
    topic: Topics,
    *,
    where: str | None = None,
    start: Moment = "earliest",
    cursor: str | None = None,
    partitions: str | None = None,
    ordered: bool = False,
    limit: int | None = None,
    wait: float = 0.0,
) -> Steps[Page]:
    """Reads one page from `cursor` or else `start`, and waits up to `wait` seconds for an event.

    With `ordered` or several topics, the read waits for a partition that holds the order back.
    """
    query = {
        "where": where,
        "from": position(start),
        "cursor": cursor,
        "partitions": partitions,
        "ordered": "true" if ordered else None,
        "limit": limit,
        "wait_ms": round(wait * 1000),
    }
    names = ",".join(map(segment, topic_list(topic)))
    answer = yield from self._call("GET", f"/v1/topics/{names}/events", query, wait=wait)
    held = [HeldBack(*map(it.get, HELD_BACK_FIELDS)) for it in answer.get("held_back_by", ())]
    # Each atomic append holds a read back for a moment, which is worth no warning.
    if held and wait and answer["ordered"] and answer["cursor"] == cursor:
        warn(f"the read waits for {describe_held_back(held)}")
    return Page(
        [self._event(event) for event in answer["events"]],
        answer["cursor"],
        answer["more"],
        answer.get("ordered", False),
        answer.get("complete", True),
        held,
        answer.get("undecided", 0),
    )


def page_after(
    self: Session, topic: Topics, last: Page, options: ReadOptions, wait: float
) -> Steps[Page]:
    """The next page of `read`, or with `wait` of `follow`, which outlasts an outage."""
    seconds = LONG_POLL_SECONDS if last.held_back_by else wait
    call = partial(page, self, topic, wait=seconds, **(options | {"cursor": last.cursor}))
    return outlasting(call) if wait else call()


def load(self: Session, topic: str, key: Key, *, after: int = 0) -> Steps[KeyEvents]:
    """Returns a key's events after the version `after`, and its version.

    Without `after`, an erased key has the events that follow its erasure.
    """
    stored = yield from load_stored(self, topic, key, after)
    return KeyEvents([self._event(event) for event in stored.events], stored.version)


def load_stored(
    self: Session, topic: str, key: Key, after: int, *, unconfirmed: bool = False
) -> Steps[Stored]:
    """`unconfirmed` is faster, but events that come with a token may be stale."""
    events: list[Json] = []
    start, token = after, None
    while True:
        # An append confirms only one page.
        headers, unconfirmed = {"Prefer": "load-token"} if unconfirmed else {}, False
        try:
            answer = yield from key_page(self, topic, key, start + len(events), headers=headers)
            # An erasure between two pages fails the second only if it reaches into that.
            if events and not answer["more"]:
                yield from key_page(self, topic, key, start, limit=1)
        except QuipuError as error:
            if after or not error.problem.get("erased"):
                raise
            events, start = [], error.problem["version"]
            continue
        events += answer["events"]
        token = answer.get("load_token", token)
        if not answer["more"]:
            return Stored(events, answer["version"], token)


def key_page(
    self: Session,
    topic: str,
    key: Key,
    after: int,
    *,
    limit: int | None = None,
    headers: Mapping[str, str] | None = None,
) -> Steps[Any]:
    path, query = _resource(topic, key)
    query |= {"after": after, "limit": limit}
    return self._call("GET", f"{path}/events", query, headers=headers)


def last(self: Session, topic: str, key: Key, *, count: int = 1) -> Steps[list[Event]]:
    """Returns a key's last `count` events, the oldest first, or as many as it still has."""
    if count < 1:
        raise ValueError("count starts at 1")
    after = max(0, (yield from key_page(self, topic, key, VERSION_MAX))["version"] - count)
    while True:
        try:
            return (yield from load(self, topic, key, after=after)).events[-count:]
        except QuipuError as error:
            if error.code != "OFFSET_OUT_OF_RANGE" or error.problem.get("version", 0) <= after:
                raise
            after = error.problem["version"]


def keys_after(
    self: Session, topic: str, cursor: str | None
) -> Steps[tuple[list[KeyVersion], str | None]]:
    answer = yield from self._call("GET", f"/v1/topics/{segment(topic)}/keys", {"cursor": cursor})
    keys = [KeyVersion(text_or_bytes(it, "key"), it["version"]) for it in answer["keys"]]
    return keys, answer["cursor"]


def state(
    self: Session, topic: str, key: Key, *, at: Moment | None = None, fold: str | None = None
) -> Steps[State[Any]]:
    """Folds a key's events up to a version or a time. Without `fold`, their data are merged."""
    path, query = _resource(topic, key)
    query |= {"at": rfc3339(at) if isinstance(at, datetime) else at, "fold": fold}
    answer = yield from self._call("GET", f"{path}/state", query)
    return State(answer["state"], answer["version"])


def get(
    self: Session, id: str, *, topics: Sequence[str] = (), limit: int | None = None
) -> Steps[list[Event]]:
    """Returns the events with this id, which is one unless it was appended several times."""
    return _search(self, "/v1/events", id, topics, limit)


def trace(
    self: Session, id: str, *, topics: Sequence[str] = (), limit: int | None = None
) -> Steps[list[Event]]:
    """Returns an event's causes and effects, each event after its cause."""
    return _search(self, "/v1/trace", id, topics, limit)


def position(start: Moment) -> str:
    return f"@{rfc3339(start)}" if isinstance(start, datetime) else str(start)


def segment(name: str) -> str:
    """Encodes a name for a path, in which it must not lead to another resource."""
    if name in ("", ".", ".."):
        raise ValueError(f"{name!r} is not a name")
    return quote(name, safe="")


def topic_list(topics: Topics) -> list[str]:
    names = [topics] if isinstance(topics, str) else list(topics)
    if not names:
        raise ValueError("a read needs a topic")
    return names


def describe_held_back(held: list[HeldBack]) -> str:
    return ", ".join(f"{it.topic}/{it.partition} ({it.reason})" for it in held)


def key_bytes(key: Key) -> bytes:
    key = str(key) if isinstance(key, UUID) else key
    return key.encode() if isinstance(key, str) else key


def appended_of(answer: Json) -> Appended:
    fields = ("id", "partition", "offset", "duplicate")
    placed = [Placed(*(event[name] for name in fields)) for event in answer["events"]]
    return Appended(placed, answer["version"])


def _differences(topic: Topic, partitions: int | None, settings: Mapping[str, str]) -> list[str]:
    """Leaves out the settings that the user lacks the permission to see."""

    def normal(value: str) -> list[str]:
        number = re.fullmatch(r"([0-9]+)(\w+)", value)
        if number and number[2] in UNITS:
            return [str(int(number[1]) * UNITS[number[2]])]
        return sorted(item.strip() for item in value.split(","))

    actual = topic.settings | {"partitions": str(topic.partitions)}
    wanted = {**settings, "partitions": str(partitions or "")}
    # A description that has this one lacks only the settings that are not set.
    if "retention.ms" in actual:
        actual = dict.fromkeys(wanted, "") | {"proofs": "off"} | actual
    actual["max.message.bytes"] = actual["max.batch.bytes"]
    return [
        f"{name}={actual[name] or '(not set)'} instead of {value}"
        for name, value in wanted.items()
        if value and name in actual and normal(actual[name]) != normal(value)
    ]


def _search(
    session: Session, path: str, id: str, topics: Sequence[str], limit: int | None
) -> Steps[list[Event]]:
    names = topics if isinstance(topics, str) else ",".join(topics)
    answer = yield from session._call(
        "GET", path, {"id": id, "topics": names or None, "limit": limit}
    )
    if answer["truncated"]:
        warn(f"{id!r} has more than these {len(answer['events'])} events")
    return [session._event(event) for event in answer["events"]]


def _resource(topic: str, key: Key | None) -> tuple[str, dict[str, object]]:
    """The path and query of a topic or its key. Proxies change slashes and dots in a path."""
    path = f"/v1/topics/{segment(topic)}"
    if key is None:
        return path, {}
    if isinstance(key, str) and key.strip(".") and "/" not in key:
        return f"{path}/keys/{segment(key)}", {}
    return f"{path}/keys/-", {"key_base64": _base64(key)}


def _base64(key: Key) -> str:
    return b64encode(key_bytes(key)).decode()
