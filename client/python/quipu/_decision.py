"""A command that loads several aggregates, and appends only if all are unchanged. No I/O."""

import time
from collections.abc import Callable
from typing import Any

from ._callbacks import refuse_unrun
from ._calls import Events, Key, LoadedPart, append_atomic, key_bytes
from ._errors import QuipuError, UnavailableError, client_problem
from ._repository import Aggregates, Loaded, needs_another_load
from ._session import Session, Steps, backoff, result_of
from ._types import Json, NewEvent, correlate

Repository = Aggregates[Any, Any]


class Changes[C: Session]:
    def __init__(self, client: C) -> None:
        self._client = client
        self._loads: list[tuple[Repository, Loaded]] = []
        self._events: dict[tuple[str, bytes], tuple[Repository, list[Json]]] = {}
        self._is_over = False

    def append(self, repository: Aggregates[C, Any], key: Key, events: Events) -> None:
        """Adds one event or several. They are stored when the command returns."""
        self._check(repository)
        if new := self._client._cloud_events(events):
            place = (repository._topic, key_bytes(key))
            self._events.setdefault(place, (repository, []))[1].extend(new)

    def _load[S](self, repository: Aggregates[C, S], key: Key) -> Steps[S]:
        self._check(repository)
        if (repository._topic, key_bytes(key)) in self._events:
            raise ValueError(f"load {key!r} before you append to it")
        loaded = yield from repository._read(key)
        self._loads.append((repository, loaded))
        state, known = repository._fold(loaded)
        yield from repository._keep(key, known)
        return state

    def _check(self, repository: Repository) -> None:
        if self._is_over:
            raise ValueError("the command of this decision has returned")
        if not isinstance(repository, Aggregates) or repository._client is not self._client:
            raise TypeError("a decision takes repositories of its own client")

    def _end(self, result: object) -> None:
        self._is_over = True
        refuse_unrun("the command", result)
        returned = result if isinstance(result, list | tuple) else [result]
        kinds = (NewEvent, *self._client._types._names)
        if not self._events and any(isinstance(it, kinds) for it in returned):
            raise TypeError("the command has returned events; give them to `decision.append`")

    def _is_current(self) -> Steps[bool]:
        """Whether there was a moment at which all aggregates were as they were loaded."""
        for repository, loaded in self._loads if len(self._loads) > 1 else ():
            if not (yield from repository._is_current(loaded)):
                return False
        return True

    def _store(self) -> Steps[bool]:
        # Of a key that was loaded twice, the older version counts.
        versions: dict[tuple[str, bytes], int] = {}
        tokens: dict[tuple[str, bytes], str | None] = {}
        for repository, loaded in self._loads:
            key, _, stored, _ = loaded
            place = (repository._topic, key_bytes(key))
            if stored.version:
                last = yield from repository._check_last_event(loaded)
                tokens.setdefault(place, last.token)
            versions[place] = min(stored.version, versions.get(place, stored.version))
        events = {place: new for place, (_, new) in self._events.items()}
        correlate([event for new in events.values() for event in new])
        parts = [
            LoadedPart(
                topic,
                events.get((topic, key), ()),
                key=key,
                expected_version=versions.get((topic, key)),
                token=tokens.get((topic, key)),
            )
            for topic, key in events | versions
        ]
        for repository, new in self._events.values():
            yield from repository._refuse_an_id_twice(new)
        appended = yield from append_atomic(self._client, *parts)
        for ((_, key), (repository, _)), part in zip(self._events.items(), appended, strict=False):
            yield from repository._check_stored(key, part.events)
        return True


def decide_until_stored[D: Changes[Any]](
    begin: Callable[[], D], command: Callable[[D], Any]
) -> Steps[Any]:
    """A refusal, or a result without events, counts only for states that were all current once."""
    started, pauses = time.monotonic(), backoff(0.2)
    while True:
        decision = begin()
        is_late = time.monotonic() >= started + decision._client._timeout
        try:
            result = yield from result_of(command(decision))
            decision._end(result)
        except Exception as error:
            if isinstance(error, QuipuError) or (yield from decision._is_current()):
                raise
        else:
            try:
                if (yield from decision._store() if decision._events else decision._is_current()):
                    return result
            except QuipuError as error:
                if is_late or not needs_another_load(error):
                    raise
        if is_late:
            detail = "the aggregates of the command kept changing"
            raise UnavailableError(client_problem("TIMED_OUT", detail))
        yield next(pauses)
