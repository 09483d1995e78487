"""Loads an aggregate, decides, and appends if it is unchanged. No I/O."""

import time
from collections import Counter
from collections.abc import Callable, Iterable
from copy import deepcopy
from typing import Any, Generic, TypeVar

from ._callbacks import refuse_unrun
from ._calls import Key, append_after_load, describe_topic, load, load_unconfirmed
from ._errors import ConflictError, DuplicateIdError, QuipuError, UnavailableError
from ._session import TOKEN_REFUSED, Session, Steps, backoff
from ._types import Appended, Event, KeyEvents, NewEvent, Placed, State, cloud_event_of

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
        try:
            later = yield from load(self._client, self._topic, key, after=known.version)
        except QuipuError as error:
            if not error.problem.get("erased"):
                raise
            return (yield from self._load(key))
        return self._fold(known.state, later)

    def _fold(self, state: S, later: KeyEvents) -> State[S]:
        for event in later.events:
            state = self._evolve(state, event)
            refuse_unrun("evolve", state)
        return State(state, later.version)

    def _execute(self, key: Key, decide: Decide[S]) -> Steps[int]:
        deadline = time.monotonic() + self._client._timeout
        if (version := (yield from self._execute_unconfirmed(key, decide))) is not None:
            return version
        pauses, loaded = backoff(0.2), None
        while True:
            yield next(pauses)
            loaded = yield from self._load(key, loaded)
            events = [cloud_event_of(event) for event in decide(loaded.state)]
            if not events:
                return loaded.version
            try:
                appended = yield from self._append(key, events, loaded.version, None)
            except ConflictError:
                if time.monotonic() >= deadline:
                    raise
            else:
                yield from self._check_stored(key, appended.events)
                return appended.version or loaded.version

    def _execute_unconfirmed(self, key: Key, decide: Decide[S]) -> Steps[int | None]:
        """Decides on a load that may be stale. Returns `None` if the decision does not count."""
        stored, token = yield from load_unconfirmed(self._client, self._topic, key)

        def is_current() -> Steps[bool]:
            return token is None or stored == (yield from load(self._client, self._topic, key))

        try:
            state = self._fold(deepcopy(self._initial), stored).state
            events = [cloud_event_of(event) for event in decide(state)]
        except Exception:
            if (yield from is_current()):
                raise
            return None
        if not events:
            return stored.version if (yield from is_current()) else None
        try:
            appended = yield from self._append(key, events, stored.version, token)
        except QuipuError as error:
            if error.may_have_happened or isinstance(error, UnavailableError):
                raise
            must_reload = isinstance(error, ConflictError) or TOKEN_REFUSED in str(error)
            if not must_reload and (yield from is_current()):
                raise
            return None
        yield from self._check_stored(key, appended.events)
        return appended.version or stored.version

    def _append(
        self, key: Key, events: list[dict[str, Any]], version: int, token: str | None
    ) -> Steps[Appended]:
        yield from self._refuse_an_id_twice(events)
        return (
            yield from append_after_load(self._client, self._topic, events, key, version, token)
        )

    def _refuse_an_id_twice(self, events: list[dict[str, Any]]) -> Steps[None]:
        counts = Counter((it.get("source"), it["id"]) for it in events if "id" in it)
        if twice := [id for (_, id), count in counts.items() if count > 1]:
            topic = yield from describe_topic(self._client, self._topic)
            if topic.settings.get("ids") == "unique":
                raise _only(0, len(events), twice)

    def _check_stored(self, key: Key, placed: list[Placed]) -> Steps[None]:
        """A topic with `ids=unique` leaves out each event whose id it knows, for whatever key."""
        duplicates = [it for it in placed if it.duplicate]
        if not duplicates:
            return
        if len(duplicates) == len(placed):
            # A retry that is too old for its offsets to be known was appended whole.
            offsets = [it.offset for it in placed if it.offset is not None]
            stored = yield from load(self._client, self._topic, key)
            if len({it.offset for it in stored.events}.intersection(offsets)) == len(offsets):
                return
        raise _only(len(placed) - len(duplicates), len(placed), [it.id for it in duplicates])


def _only(appended: int, count: int, ids: list[str]) -> DuplicateIdError:
    detail = (
        f"{appended} of the command's {count} events were appended: "
        f"another event has the id {ids[0]!r}"
    )
    outcome = "unknown" if appended else "definite"
    return DuplicateIdError(
        {"code": "DUPLICATE_ID", "detail": detail, "outcome": outcome, "retriable": False}
    )
