"""Events and results, and their form in JSON."""

import uuid
from base64 import b64decode, b64encode
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import KW_ONLY, dataclass, field
from datetime import UTC, datetime
from typing import Any

Json = dict[str, Any]

CAUSE: ContextVar[Event | str | None] = ContextVar("quipu.cause", default=None)


@dataclass(frozen=True)
class Event:
    """An event that was read. Records of other clients may lack any attribute."""

    topic: str
    partition: int
    offset: int
    key: str | bytes | None
    version: int | None
    """The key's version after this event. Only in a topic with `keys=indexed`."""
    id: str | None
    source: str | None
    type: str | None
    subject: str | None
    time: datetime | None
    causation_id: str | None
    correlation_id: str | None
    data: Any
    """Parsed JSON, other text as `str`, or `bytes`; or an object of the client's `types`."""
    headers: dict[str, str | bytes | None]
    error: str | None
    """Why the data or the time could not be read."""
    position: str | None = None
    """Its place in the one order. Positions compare as text, and `start` takes one."""
    appended_at: datetime | None = None
    complete_at: str | None = None
    """In an atomic append: a reader has all of its events once it has passed this token."""
    tags: list[str] = field(default_factory=list)


@dataclass(frozen=True)
class NewEvent:
    """An event to append. `data` is JSON or `bytes`; `None` resets a merged state."""

    type: str
    data: Any = field(default_factory=dict)
    _: KW_ONLY
    id: str | uuid.UUID | None = None
    """Default: a new UUID for each append."""
    source: str = "/python"
    subject: str | uuid.UUID | None = None
    """Also the key, unless the append names one."""
    time: datetime | None = None
    tags: Sequence[str] = ()
    """What the event is about, such as `course:c1`. `query` finds it by them."""
    caused_by: Event | None = None
    """Default: the event that is being handled, or that of `with caused_by(…)`."""
    extensions: Mapping[str, str | int | bool] = field(default_factory=dict)


@dataclass(frozen=True)
class Placed:
    """Where an appended event, or its first copy, is."""

    id: str
    partition: int
    offset: int | None
    duplicate: bool


@dataclass(frozen=True)
class Appended:
    events: list[Placed]
    version: int | None
    """After a conditional append, the key's version."""


@dataclass(frozen=True)
class HeldBack:
    """A partition for which a read waits."""

    topic: str
    partition: int
    reason: str


@dataclass(frozen=True)
class Page:
    events: list[Event]
    cursor: str
    """Continues the read after these events."""
    more: bool
    ordered: bool = False
    """The events are in the one order: the read has left out no partition."""
    complete: bool = True
    """No atomic append has events both before and after the cursor."""
    held_back_by: list[HeldBack] = field(default_factory=list)
    undecided: int = 0
    """How many events were left out for lack of a field that the filter names, or for its type."""


@dataclass(frozen=True)
class KeyVersion:
    key: str | bytes
    version: int


@dataclass(frozen=True)
class KeyEvents:
    events: list[Event]
    version: int
    """0 for a key that was never written."""


@dataclass(frozen=True)
class State[S]:
    state: S
    version: int


@dataclass(frozen=True)
class Ancestor:
    """An earlier topic that a later one was restored or recovered from."""

    id: str
    as_of_ms: int | None
    """The moment as of which it was restored; `None` if it was recovered."""
    end_offsets: list[int]
    """For each partition, both topics have the same records below this offset."""


@dataclass(frozen=True)
class Topic:
    name: str
    id: str | None
    """New for a topic that is created again, restored or recovered. Older nodes don't tell it."""
    partitions: int
    replicas: int
    settings: dict[str, str]
    ancestors: list[Ancestor]
    """The nearest first."""


@contextmanager
def caused_by(cause: Event | str) -> Iterator[None]:
    """Links the events that this block appends to an event, or to the id of a request."""
    if not isinstance(cause, Event | str):
        raise TypeError(f"a cause is an Event or an id, not {cause!r}")
    outer = CAUSE.set(cause)
    try:
        yield
    finally:
        CAUSE.reset(outer)


def text_or_bytes(json: Json, name: str) -> Any:
    encoded = json.get(f"{name}_base64")
    return json.get(name) if encoded is None else b64decode(encoded)


def event_of(json: Json) -> Event:
    error, appended_at = json.get("error"), json.get("appended_at")
    try:
        time = datetime.fromisoformat((json["time"] or "").upper())
    except ValueError:
        time = None
        error = error or f"its time {json['time']} is not a Python datetime"
    binary_headers = json.get("headers_base64", {}).items()
    return Event(
        topic=json["topic"],
        partition=json["partition"],
        offset=json["offset"],
        key=text_or_bytes(json, "key"),
        version=json.get("version"),
        id=json["id"],
        source=json["source"],
        type=json["type"],
        subject=json["subject"],
        time=time,
        causation_id=json["causationid"],
        correlation_id=json["correlationid"],
        data=text_or_bytes(json, "data"),
        headers=json["headers"] | {name: b64decode(value) for name, value in binary_headers},
        error=error,
        position=json.get("position"),
        appended_at=appended_at and datetime.fromisoformat(appended_at),
        complete_at=json.get("complete_at"),
        tags=json.get("tags", []),
    )


def cloud_event_of(event: object) -> Json:
    if isinstance(event, Mapping):
        return dict(event)
    if not isinstance(event, NewEvent):
        raise TypeError(
            "an event to append is a NewEvent, an object of the client's `types`, "
            f"a CloudEvent as a dict, or copy_of(an Event), not a {type(event).__name__}"
        )
    attributes: dict[str, Any] = {
        "specversion": "1.0",
        "id": str(uuid.uuid4()) if event.id is None else event.id,
        "source": event.source,
        "type": event.type,
        "subject": event.subject,
        "time": event.time and rfc3339(event.time),
        "tags": listed(event.tags) or None,
    }
    cause = event.caused_by or CAUSE.get()
    if isinstance(cause, str):
        attributes["causationid"] = attributes["correlationid"] = cause
    elif cause:
        trace = cause.headers.get("traceparent") or cause.headers.get("ce_traceparent")
        attributes["causationid"] = cause.id
        attributes["correlationid"] = cause.correlation_id or cause.id
        attributes["traceparent"] = trace if isinstance(trace, str) else None
    attributes = {name: value for name, value in attributes.items() if value is not None}
    if isinstance(event.data, bytes):
        return {**attributes, **event.extensions, "data_base64": b64encode(event.data).decode()}
    return {**attributes, **event.extensions, "data": event.data}


def copy_of(event: Event) -> Json:
    """An event that was read, to append it again with all its attributes."""
    attributes = {name[3:]: it for name, it in event.headers.items() if name.startswith("ce_")}
    attributes |= {"specversion": "1.0", "id": event.id, "source": event.source}
    copy: Json = attributes | {
        "type": event.type,
        "subject": event.subject,
        "time": event.time and rfc3339(event.time),
        "causationid": event.causation_id,
        "correlationid": event.correlation_id,
        "traceparent": event.headers.get("traceparent") or attributes.get("traceparent"),
        "datacontenttype": event.headers.get("content-type"),
        "tags": list(event.tags) or attributes.get("tags"),
    }
    copy = {name: value for name, value in copy.items() if value is not None}
    if isinstance(event.data, bytes):
        return copy | {"data_base64": b64encode(event.data).decode()}
    return copy | {"data": event.data}


def correlate(events: list[Json]) -> None:
    """Gives the events of one command the same correlation, unless they have one."""
    if len(events) > 1 and (first := events[0].get("correlationid") or events[0].get("id")):
        for event in events:
            if "traceparent" not in event:
                event.setdefault("correlationid", first)


def listed(items: Any) -> list[Any]:
    """One item or several. A text is one item, and not its characters."""
    is_one = isinstance(items, str | type) or not isinstance(items, Iterable)
    return [items] if is_one else list(items)


def rfc3339(time: datetime) -> str:
    """A naive time is local, as everywhere in Python."""
    if not isinstance(time, datetime):
        raise TypeError(f"a time is a datetime, not {time!r}")
    return time.astimezone(UTC).isoformat()
