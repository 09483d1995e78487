"""Stores states in a topic of their own, under keys that an erasure of their events reaches."""

import hashlib
import inspect
import json
import uuid
from collections.abc import Callable, Mapping
from contextlib import suppress
from dataclasses import KW_ONLY, dataclass
from typing import Any

from . import _calls
from ._cache import Known
from ._calls import Key, key_bytes, segment
from ._errors import AccessError, NotFoundError, QuipuError
from ._json import from_json, is_record, to_json
from ._session import Session, Steps, warn

TYPE = "quipu.snapshot"


@dataclass(frozen=True)
class Snapshots:
    name: str
    """Only snapshots of this name are used. Change it when the state's meaning changes."""
    _: KW_ONLY
    every: int = 100
    """A load stores a snapshot if the key has so many events after its last one."""
    topic: str | None = None
    """Default: `TOPIC.snapshots`."""
    type: Any = None
    """The state's annotation, such as `Course | None`. Default: the class of `initial`."""

    def __post_init__(self) -> None:
        if not self.name or "\0" in self.name or self.every < 1:
            raise ValueError("snapshots need a name, and `every` starts at 1")


class SnapshotStore:
    def __init__(
        self,
        client: Session,
        origin: str,
        options: Snapshots,
        initial: object,
        evolve: Callable[..., object],
    ) -> None:
        self._client, self._origin, self._options = client, origin, options
        self._topic = options.topic or f"{origin}.snapshots"
        self._type = options.type or type(initial)
        self._is_declared = False
        if self._topic == origin:
            raise ValueError("snapshots need a topic of their own")
        source = ""
        with suppress(OSError, TypeError):
            source = inspect.getsource(evolve)
        # This notices most changes of the state's meaning, but none in a function that is called.
        self._code = hashlib.sha256(json.dumps([source, to_json(initial)]).encode()).hexdigest()

    def read(self, key: Key) -> Steps[Known | None]:
        try:
            found = yield from _calls.last(self._client, self._topic, self._key(key))
        except NotFoundError:
            return None
        it = found[0].data if found and found[0].type == TYPE else None
        if not isinstance(it, dict) or it.get("code") != self._code:
            return None
        try:
            state, version = from_json(self._type, it["state"], "state"), it["version"]
        except ValueError:
            return None
        return Known(state, version, it["last_event"], it["topic_id"], None, version)

    def store_if_due(self, key: Key, known: Known) -> Steps[Known]:
        """A failure is only a warning, because it merely slows a later load."""
        if known.version - known.snapshot_version < self._options.every:
            return known
        try:
            state = json.loads(json.dumps(to_json(known.state), allow_nan=False))
            if not _is_same(from_json(self._type, state, "state"), known.state):
                raise ValueError(
                    "JSON changes the state; use a dataclass whose attributes are all arguments "
                    "of its constructor, or name its `type`"
                )
            yield from self._declare()
            data = {"code": self._code, "version": known.version, "state": state}
            data |= {"last_event": known.last_event, "topic_id": known.topic_id}
            try:
                yield from self._append(key, data=data)
            finally:
                # AFTER the append, which an erasure may have overtaken.
                yield from self.remove_if_erased(key, known)
        except Exception as error:
            self._is_declared = False
            warn(f"no snapshot was stored in {self._topic}: {error}")
        return known._replace(snapshot_version=known.version)

    def remove_if_erased(self, key: Key, known: Known) -> Steps[None]:
        try:
            yield from _calls.key_page(self._client, self._origin, key, known.version - 1, limit=1)
        except QuipuError as error:
            if error.code != "OFFSET_OUT_OF_RANGE":
                raise
            # A tombstone needs no permission to delete, but leaves the state until compaction.
            with suppress(AccessError, NotFoundError):
                if (yield from _calls.last(self._client, self._topic, self._key(key))):
                    yield from self._append(key)
                    yield from _calls.erase(self._client, self._topic, self._key(key))

    def _declare(self) -> Steps[None]:
        """Without `copies.of`, an erasure would leave the snapshots."""
        if self._is_declared:
            return
        try:
            topic = yield from _calls.describe_topic(self._client, self._topic)
        except NotFoundError:
            settings = {"keys": "indexed", "cleanup.policy": "compact"}
            yield from _calls.create_topic(self._client, self._topic, settings=settings)
            topic = yield from _calls.describe_topic(self._client, self._topic)
        if self._origin not in topic.settings.get("copies.of", "").split(","):
            change = {"settings": {"copies.of+": self._origin}}
            yield from self._client._call(
                "PATCH", f"/v1/topics/{segment(self._topic)}", body=change
            )
        self._is_declared = True

    def _append(self, key: Key, **data: object) -> Steps[None]:
        event = {"specversion": "1.0", "id": str(uuid.uuid4()), "source": "/python", "type": TYPE}
        yield from _calls.append(self._client, self._topic, event | data, key=self._key(key))

    def _key(self, key: Key) -> bytes:
        return b"\0".join(map(key_bytes, (self._origin, self._options.name, key)))


def _is_same(one: Any, other: Any) -> bool:
    """Unlike `==`, also compares the attributes that a dataclass does not compare or declare."""
    if is_record(one) and one == other:
        names = {*getattr(one, "__dict__", ()), *getattr(other, "__dict__", ())}
        names |= set(getattr(one, "__dataclass_fields__", ()))
        one, other = ({name: getattr(it, name, None) for name in names} for it in (one, other))
    if isinstance(one, Mapping) and isinstance(other, Mapping):
        return one.keys() == other.keys() and all(_is_same(one[at], other[at]) for at in one)
    return bool(one == other) and (
        not isinstance(one, list | tuple) or all(map(_is_same, one, other, strict=True))
    )
