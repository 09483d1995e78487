"""The states that a repository has used last. `_repository` checks each before it uses it."""

import hashlib
import json
from collections import OrderedDict
from contextlib import suppress
from typing import Any, NamedTuple

from ._types import Json

# What tells an event from another one at the same version, and how its topic reads it.
IDENTITY = ("partition", "offset", "position", "id", "source", "type", "subject", "time")


class Known(NamedTuple):
    """A state, and what shows whether the key still has its events."""

    state: Any
    version: int
    last_event: str
    topic_id: str | None
    token: str | None
    snapshot_version: int


class Cache:
    """Threads share it without a lock: a race can only lose a state, or keep an older one."""

    def __init__(self, count_max: int) -> None:
        if type(count_max) is not int or count_max < 0:
            raise ValueError("cache is a number of states, from 0")
        self._count_max = count_max
        self._states: OrderedDict[bytes, Known] = OrderedDict()

    def get(self, key: bytes) -> Known | None:
        return self._states.get(key)

    def put(self, key: bytes, known: Known) -> None:
        self._states[key] = known
        with suppress(KeyError):
            self._states.move_to_end(key)
        with suppress(KeyError):
            while len(self._states) > self._count_max:
                self._states.popitem(last=False)

    def drop(self, key: bytes) -> None:
        self._states.pop(key, None)


def digest(event: Json) -> str:
    identity = [event.get(name) for name in (*IDENTITY, "data", "data_base64")]
    return hashlib.sha256(json.dumps(identity, default=str).encode()).hexdigest()


def identities(events: list[Json]) -> list[list[object]]:
    """Without the data, which `evolve` may have changed as a part of the state."""
    return [[event.get(name) for name in IDENTITY] for event in events]
