"""Events and results, and their form in JSON."""

import uuid
from base64 import b64decode, b64encode
from collections.abc import Mapping
from dataclasses import KW_ONLY, dataclass, field
from datetime import UTC, datetime
from typing import Any, Generic, TypeVar

S = TypeVar("S")


@dataclass(frozen=True)
class Event:
    """An event that was read. Records of other clients may lack any attribute."""

    topic: str
    partition: int
    offset: int
    key: str | bytes | None
    version: int | None
    """The key's version after this event. Only `load` and a repository have it."""
    id: str | None
    source: str | None
    type: str | None
    subject: str | None
    time: datetime | None
    causation_id: str | None
    correlation_id: str | None
    data: Any
    """Parsed JSON, other text as `str`, or `bytes`."""
    headers: dict[str, str | bytes | None]
    error: str | None
    """Why the data or the time could not be read."""


@dataclass(frozen=True)
class NewEvent:
    """An event to append. `data` is JSON or `bytes`; `None` resets a merged state."""

    type: str
    data: Any = field(default_factory=dict)
    _: KW_ONLY
    id: str | None = None
    """Default: a new UUID for each append."""
    source: str = "/python"
    subject: str | None = None
    """Also the key, unless the append names one."""
    time: datetime | None = None
    caused_by: Event | None = None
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
class Page:
    events: list[Event]
    cursor: str
    """Continues the read after these events."""
    more: bool


@dataclass(frozen=True)
class KeyEvents:
    events: list[Event]
    version: int
    """0 for a key that was never written."""


@dataclass(frozen=True)
class State(Generic[S]):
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


def event_of(json: dict[str, Any]) -> Event:
    def text_or_bytes(name: str) -> Any:
        encoded = json.get(f"{name}_base64")
        return json.get(name) if encoded is None else b64decode(encoded)

    try:
        time = datetime.fromisoformat((json["time"] or "").upper())
    except ValueError:
        time = None
        json.setdefault("error", f"its time {json['time']} is not a Python datetime")
    binary_headers = json.get("headers_base64", {}).items()
    return Event(
        topic=json["topic"],
        partition=json["partition"],
        offset=json["offset"],
        key=text_or_bytes("key"),
        version=json.get("version"),
        id=json["id"],
        source=json["source"],
        type=json["type"],
        subject=json["subject"],
        time=time,
        causation_id=json["causationid"],
        correlation_id=json["correlationid"],
        data=text_or_bytes("data"),
        headers=json["headers"] | {name: b64decode(value) for name, value in binary_headers},
        error=json.get("error"),
    )


def cloud_event_of(event: NewEvent | Mapping[str, Any]) -> dict[str, Any]:
    if isinstance(event, Mapping):
        return dict(event)
    if not isinstance(event, NewEvent):
        raise TypeError("an event to append is a NewEvent, or a CloudEvent as a dict")
    attributes: dict[str, Any] = {
        "specversion": "1.0",
        "id": str(uuid.uuid4()) if event.id is None else event.id,
        "source": event.source,
        "type": event.type,
        "subject": event.subject,
        "time": event.time and rfc3339(event.time),
    }
    if cause := event.caused_by:
        trace = cause.headers.get("traceparent") or cause.headers.get("ce_traceparent")
        attributes["causationid"] = cause.id
        attributes["correlationid"] = cause.correlation_id or cause.id
        attributes["traceparent"] = trace if isinstance(trace, str) else None
    attributes = {name: value for name, value in attributes.items() if value is not None}
    if isinstance(event.data, bytes):
        return {**attributes, **event.extensions, "data_base64": b64encode(event.data).decode()}
    return {**attributes, **event.extensions, "data": event.data}


def rfc3339(time: datetime) -> str:
    """A naive time is local, as everywhere in Python."""
    if not isinstance(time, datetime):
        raise TypeError(f"a time is a datetime, not {time!r}")
    return time.astimezone(UTC).isoformat()
