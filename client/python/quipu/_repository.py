"""Loads an aggregate, decides, and appends if it is unchanged. No I/O."""

import time
from collections.abc import Callable, Iterable
from copy import deepcopy
from functools import reduce
from typing import Generic, TypeVar

from ._calls import Key, append, load
from ._errors import ConflictError
from ._session import Session, Steps, backoff
from ._types import Event, NewEvent, State

C = TypeVar("C", bound=Session)
S = TypeVar("S")
Decide = Callable[[S], Iterable[NewEvent]]


class Aggregates(Generic[C, S]):
    def __init__(self, client: C, topic: str, initial: S, evolve: Callable[[S, Event], S]) -> None:
        """`initial` is the state before the first event, and `evolve` returns the next state."""
        self._client = client
        self._topic = topic
        self._initial = initial
        self._evolve = evolve

    def _load(self, key: Key, known: State[S] | None = None) -> Steps[State[S]]:
        known = known or State(deepcopy(self._initial), 0)
        later = yield from load(self._client, self._topic, key, after=known.version)
        return State(reduce(self._evolve, later.events, known.state), later.version)

    def _execute(self, key: Key, decide: Decide[S]) -> Steps[int]:
        deadline = time.monotonic() + self._client._timeout
        pauses, loaded = backoff(0.2), None
        while True:
            loaded = yield from self._load(key, loaded)
            version = loaded.version
            events = list(decide(loaded.state))
            if not events:
                return version
            try:
                appended = yield from append(
                    self._client, self._topic, events, key=key, expected_version=version
                )
                return appended.version or version
            except ConflictError:
                if time.monotonic() >= deadline:
                    raise
            yield next(pauses)
