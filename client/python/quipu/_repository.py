"""Loads an aggregate, decides, and appends if it is unchanged. No I/O.

A load continues from a known state only if it finds that state's last event again. An erasure
takes that event with all before it, and a restored topic has another one in its place or none.
"""

import time
from collections import Counter
from collections.abc import Callable, Iterable
from copy import deepcopy
from typing import NamedTuple

from ._cache import Cache, Known, digest, identities
from ._callbacks import refuse_unrun
from ._calls import Key, Stored, append_after_load, describe_topic, key_bytes, load_stored
from ._errors import ConflictError, DuplicateIdError, QuipuError, UnavailableError, client_problem
from ._session import TOKEN_REFUSED, Session, Steps, backoff
from ._snapshots import Snapshots, SnapshotStore
from ._types import Appended, Event, Json, Placed, State, correlate

type Decide[S] = Callable[[S], Iterable[object]]


class Loaded(NamedTuple):
    """The events of a key that follow `base`, after the last of `base` itself."""

    key: Key
    base: Known | None
    stored: Stored
    topic_id: str | None


class Aggregates[C: Session, S]:
    def __init__(
        self,
        client: C,
        topic: str,
        initial: S,
        evolve: Callable[[S, Event], S],
        *,
        cache: int = 0,
        snapshots: Snapshots | None = None,
    ) -> None:
        """`initial` is the state before the first event, and `evolve` returns the next state.

        `cache` is the number of states to keep in memory. They are copied by `deepcopy`.
        """
        self._client = client
        self._topic = topic
        self._initial = initial
        self._evolve = evolve
        self._cache = Cache(cache)
        self._snapshots = snapshots and SnapshotStore(client, topic, snapshots, initial, evolve)
        self._keeps_states = bool(cache or snapshots)
        self._topic_id: str | None = None

    def _load(self, key: Key) -> Steps[State[S]]:
        loaded = yield from self._read(key)
        state, known = self._fold(loaded)
        yield from self._keep(key, known)
        return State(state, loaded.stored.version)

    def _execute(self, key: Key, decide: Decide[S]) -> Steps[int]:
        deadline = time.monotonic() + self._client._timeout
        if (version := (yield from self._execute_unconfirmed(key, decide))) is not None:
            return version
        pauses, known = backoff(0.2), None
        while True:
            yield next(pauses)
            loaded = yield from self._read(key, known)
            state, known = self._fold(loaded)
            yield from self._keep(key, known)
            if not (events := self._events_of(decide, state)):
                return loaded.stored.version
            try:
                last = yield from self._check_last_event(loaded)
                appended = yield from self._append(loaded._replace(stored=last), events)
            except QuipuError as error:
                if not needs_another_load(error) or time.monotonic() >= deadline:
                    raise
            else:
                yield from self._check_stored(key, appended.events)
                return appended.version or loaded.stored.version

    def _execute_unconfirmed(self, key: Key, decide: Decide[S]) -> Steps[int | None]:
        """Decides on a load that may be stale. Returns `None` if the decision does not count."""
        loaded = yield from self._read(key, unconfirmed=True)
        known = None

        def is_current() -> Steps[bool]:
            if loaded.stored.token and not (yield from self._is_current(loaded)):
                return False
            yield from self._keep(key, known)
            return True

        try:
            state, known = self._fold(loaded)
            events = self._events_of(decide, state)
        except Exception:
            if (yield from is_current()):
                raise
            return None
        if not events:
            return loaded.stored.version if (yield from is_current()) else None
        try:
            appended = yield from self._append(loaded, events)
        except QuipuError as error:
            if error.may_have_happened or isinstance(error, UnavailableError):
                raise
            if not needs_another_load(error) and (yield from is_current()):
                raise
            return None
        yield from self._check_stored(key, appended.events)
        # An append of only known ids confirms no load.
        if not appended.events[0].duplicate:
            yield from self._keep(key, known)
        return appended.version or loaded.stored.version

    def _read(
        self, key: Key, base: Known | None = None, *, unconfirmed: bool = False
    ) -> Steps[Loaded]:
        base = base or self._cache.get(key_bytes(key))
        if not base and self._snapshots:
            base = yield from self._snapshots.read(key)
        if base:
            if stored := (yield from self._read_after(key, base, unconfirmed)):
                return Loaded(key, base, stored, base.topic_id)
            self._cache.drop(key_bytes(key))
        # BEFORE the events: if the topic has this id later too, they are its events.
        if self._keeps_states and (base or self._topic_id is None):
            self._topic_id = (yield from describe_topic(self._client, self._topic)).id
        topic_id = self._topic_id
        stored = yield from load_stored(self._client, self._topic, key, 0, unconfirmed=unconfirmed)
        return Loaded(key, None, stored, topic_id)

    def _read_after(self, key: Key, base: Known, unconfirmed: bool) -> Steps[Stored | None]:
        """Returns `None` unless the key still has the events that `base` was made from."""
        try:
            stored = yield from load_stored(
                self._client, self._topic, key, base.version - 1, unconfirmed=unconfirmed
            )
        except QuipuError as error:
            if error.code != "OFFSET_OUT_OF_RANGE":
                raise
            stored = None
        if not (stored and stored.events and digest(stored.events[0]) == base.last_event):
            if self._snapshots:
                yield from self._snapshots.remove_if_erased(key, base)
            return None
        # A topic that was created again can have a copy of that event after other ones. But the
        # copy has another position, and its leader another token.
        is_same = "position" in stored.events[0] or stored.token and stored.token == base.token
        if self._keeps_states and not is_same:
            topic_id = (yield from describe_topic(self._client, self._topic)).id
            if topic_id is None or topic_id != base.topic_id:
                return None
        return stored

    def _fold(self, loaded: Loaded) -> tuple[S, Known | None]:
        """Returns the state, and what `_keep` takes. A state that is kept is never handed out."""
        _, base, (events, version, token), topic_id = loaded
        state = base.state if base else self._initial
        if self._keeps_states or not base:
            state = deepcopy(state)
        last_event = events and digest(events[-1])
        for event in events[1:] if base else events:
            state = self._evolve(state, self._client._event(event))
            refuse_unrun("evolve", state)
        if not last_event:
            return state, None
        snapshot_version = base.snapshot_version if base else 0
        known = Known(state, version, last_event, topic_id, token, snapshot_version)
        return deepcopy(state) if self._keeps_states else state, known

    def _keep(self, key: Key, known: Known | None) -> Steps[None]:
        """Invariant: the state is that of a load which was current, and not a stale one."""
        if known:
            if self._snapshots:
                known = yield from self._snapshots.store_if_due(key, known)
            self._cache.put(key_bytes(key), known)

    def _is_current(self, loaded: Loaded) -> Steps[bool]:
        """Whether a linearizable read finds the same events."""
        after = loaded.base.version - 1 if loaded.base else 0
        try:
            current = yield from load_stored(self._client, self._topic, loaded.key, after)
        except QuipuError as error:
            if error.code != "OFFSET_OUT_OF_RANGE":
                raise
            return False
        events, version, _ = loaded.stored
        return (current.version, identities(current.events)) == (version, identities(events))

    def _check_last_event(self, loaded: Loaded) -> Steps[Stored]:
        """Reads the loaded version again, which a topic that was created again can have too."""
        key, _, (events, version, _), _ = loaded
        after = version - 1 if events else 0
        try:
            last = yield from load_stored(self._client, self._topic, key, after, unconfirmed=True)
        except QuipuError as error:
            if error.code != "OFFSET_OUT_OF_RANGE":
                raise
            version = error.problem.get("version", version)
        else:
            if (last.version, identities(last.events)) == (version, identities(events[-1:])):
                return last
            version = last.version
        problem = client_problem("KEY_VERSION_CONFLICT", f"the key {key!r} has changed")
        name = key_bytes(key).decode(errors="replace")
        raise ConflictError(problem | {"key": name, "version": version})

    def _events_of(self, decide: Decide[S], state: S) -> list[Json]:
        events = self._client._cloud_events(decide(state))
        correlate(events)
        return events

    def _append(self, loaded: Loaded, events: list[Json]) -> Steps[Appended]:
        yield from self._refuse_an_id_twice(events)
        key, _, (_, version, token), _ = loaded
        return (
            yield from append_after_load(self._client, self._topic, events, key, version, token)
        )

    def _refuse_an_id_twice(self, events: list[Json]) -> Steps[None]:
        counts = Counter((it.get("source"), it["id"]) for it in events if "id" in it)
        if twice := [id for (_, id), count in counts.items() if count > 1]:
            topic = yield from describe_topic(self._client, self._topic)
            if topic.settings.get("ids") == "unique":
                raise only_appended(0, len(events), twice)

    def _check_stored(self, key: Key, placed: list[Placed]) -> Steps[None]:
        """A topic with `ids=unique` leaves out each event whose id it knows, for whatever key."""
        duplicates = [it for it in placed if it.duplicate]
        if not duplicates:
            return
        if len(duplicates) == len(placed):
            # A retry that is too old for its offsets to be known was appended whole.
            offsets = [it.offset for it in placed if it.offset is not None]
            stored = yield from load_stored(self._client, self._topic, key, 0)
            if len({it["offset"] for it in stored.events}.intersection(offsets)) == len(offsets):
                return
        ids = [it.id for it in duplicates]
        raise only_appended(len(placed) - len(duplicates), len(placed), ids)


def needs_another_load(error: QuipuError) -> bool:
    return isinstance(error, ConflictError) or TOKEN_REFUSED in str(error)


def only_appended(appended: int, count: int, ids: list[str]) -> DuplicateIdError:
    detail = (
        f"{appended} of the command's {count} events were appended: "
        f"another event has the id {ids[0]!r}"
    )
    outcome = "unknown" if appended else "definite"
    return DuplicateIdError(client_problem("DUPLICATE_ID", detail, outcome))
