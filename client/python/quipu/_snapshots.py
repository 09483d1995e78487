"""Stores states in a topic of their own, under keys that an erasure of their events reaches."""

import hashlib
import inspect
import json
import uuid
from collections.abc import Callable, Mapping, Set
from contextlib import suppress
from dataclasses import KW_ONLY, dataclass
from datetime import datetime
from typing import Any

from . import _calls
from ._cache import Known
from ._calls import Key, key_bytes, segment
from ._errors import AccessError, NotFoundError, QuipuError
from ._json import from_json, is_record, to_json
from ._session import Session, Steps, warn

TYPE = "quipu.snapshot"
# Raise it when `_check_same` refuses more states, so that their snapshots are ignored.
CHECKS_VERSION = 2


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
        meaning = json.dumps([CHECKS_VERSION, source, to_json(initial)])
        self._code = hashlib.sha256(meaning.encode()).hexdigest()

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
            _check_same(known.state, from_json(self._type, state, "state"), "state", {})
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


def _check_same(own: Any, read: Any, path: str, paths: dict[int, str]) -> None:
    """Raises unless `evolve` would do the same with both, which `==` does not prove.

    `paths` has the places of the mutable objects that were met so far, by their ids.
    """

    def refuse(change: str) -> ValueError:
        return ValueError(f"JSON changes the state: {path} {change}")

    if type(own) is not type(read) and {type(own), type(read)} != {int, float}:
        kinds = f"{type(own).__name__} to {type(read).__name__}"
        raise refuse(f"from {kinds}; use the class of its annotation, or name the state's `type`")
    if isinstance(own, datetime) and own.tzinfo and own.tzinfo.utcoffset(None) is None:
        raise refuse(f"loses its zone {own.tzinfo}; keep it in UTC, and the zone's name beside it")
    if own != read:
        raise refuse(f"becomes {read!r:.80}")
    if type(own).__hash__ is None and (first := paths.setdefault(id(own), path)) != path:
        raise refuse(f"is the same object as {first}; copy or freeze it")
    if is_record(own):
        names = {*getattr(own, "__dict__", ()), *getattr(read, "__dict__", ())}
        names |= set(getattr(own, "__dataclass_fields__", ()))
        for name in sorted(names):
            values = getattr(own, name, None), getattr(read, name, None)
            _check_same(*values, f"{path}.{name}", paths)
    elif isinstance(own, Mapping | Set):
        read_keys = {key: key for key in read}
        for key in own:
            _check_same(key, read_keys[key], f"the key {key!r} of {path}", paths)
            if isinstance(own, Mapping):
                _check_same(own[key], read[key], f"{path}[{key!r}]", paths)
    elif isinstance(own, list | tuple):
        for index, item in enumerate(own):
            _check_same(item, read[index], f"{path}[{index}]", paths)
