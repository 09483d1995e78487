"""Queries of tags and types, and appends under such a condition (docs/tags.md). No I/O."""

import time
from collections.abc import Callable, Sequence
from copy import deepcopy
from dataclasses import dataclass

from ._callbacks import refuse_unrun
from ._calls import Events, appended_of, segment
from ._errors import TagConflictError
from ._repository import Decide, only_appended
from ._session import Session, Steps, backoff
from ._types import Appended, Event, Json, correlate, listed

PAGE_EVENTS_MAX = 10_000

# An event matches a query if it matches any of its items, or if there are none.
type Query = QueryItem | Sequence[QueryItem]


@dataclass(frozen=True, kw_only=True)
class QueryItem:
    """Matches the events that have all of `tags`, and one of `types` unless that is empty."""

    tags: Sequence[str] = ()
    types: Sequence[str | type] = ()
    """Names, or classes of the client's `types`."""


@dataclass(frozen=True)
class Condition:
    """Fails an append if an event at `from_offset` or later matches `query`."""

    query: Query
    from_offset: int = 0
    token: str | None = None
    """With that of a query, it also fails if the topic was created again or restored since."""


@dataclass(frozen=True)
class Matches:
    """All events that match `query`, from `start_offset` up to but without `next_offset`."""

    query: Query
    events: list[Event]
    start_offset: int
    next_offset: int
    more: bool
    """`limit` has ended the query before the end of its range."""
    log_start_offset: int
    """Retention has deleted the events before this offset."""
    token: str | None

    @property
    def condition(self) -> Condition:
        """That no further event matches the query."""
        return Condition(self.query, self.next_offset, self.token)


def query(
    self: Session,
    topic: str,
    query: Query = (),
    *,
    from_offset: int = 0,
    before_offset: int | None = None,
    backward: bool = False,
    limit: int | None = None,
    wait: float = 0.0,
    token: str | None = None,
) -> Steps[Matches]:
    """Returns the matching events of a topic with `tags=indexed`: all, or the first `limit`.

    With `backward`, the newest come first. A forward query waits up to `wait` seconds for one.
    With the `token` of an earlier query, it fails if the topic was created again or restored since.
    """
    if limit is not None and limit < 1:
        raise ValueError("limit starts at 1")
    items, path = listed(query), f"/v1/topics/{segment(topic)}/tags/query"
    body: Json = {"query": _items_of(self, items), "from_offset": from_offset, "backward": backward}
    if before_offset is not None:
        body["before_offset"] = before_offset
    if token is not None:
        body["token"] = token
    events: list[Event] = []
    first = None
    while True:
        body["limit"] = min(limit - len(events), PAGE_EVENTS_MAX) if limit else PAGE_EVENTS_MAX
        wait = 0.0 if events else wait
        sent = body | {"wait_ms": round(wait * 1000)} if wait else body
        page = yield from self._call("POST", path, body=sent, wait=wait, is_read=True)
        first = first or page
        events += map(self._event, page["events"])
        if not page["more"] or len(events) == limit:
            break
        body["token"] = page["token"]
        if backward:
            body["before_offset"] = page["start_offset"]
        else:
            body["from_offset"] = page["next_offset"]
    oldest, newest = (page, first) if backward else (first, page)
    return Matches(
        query=items,
        events=events,
        start_offset=oldest["start_offset"],
        next_offset=newest["next_offset"],
        more=page["more"],
        log_start_offset=page["log_start_offset"],
        token=first["token"],
    )


def append_unless(
    self: Session, topic: str, events: Events, condition: Condition
) -> Steps[Appended]:
    """Appends all events once, or raises `TagConflictError` if one in the topic matches."""
    if not isinstance(condition, Condition):
        raise TypeError(f"a condition is a Condition, not a {type(condition).__name__}")
    unless = {"query": _items_of(self, condition.query), "from_offset": condition.from_offset}
    body = {
        "events": self._cloud_events(events),
        "condition": unless | ({"token": condition.token} if condition.token else {}),
    }
    path = f"/v1/topics/{segment(topic)}/tags/append"
    with self._idempotency() as headers:
        answer = yield from self._call("POST", path, {}, body, headers)
    return appended_of(answer)


def decide_by_query[S](
    self: Session,
    topic: str,
    boundary: Query,
    initial: S,
    evolve: Callable[[S, Event], S],
    decide: Decide[S],
) -> Steps[Appended]:
    """Each attempt reads all events again: an erasure or a restore may have taken earlier ones."""
    deadline, pauses = time.monotonic() + self._timeout, backoff(0.2)
    items = listed(boundary)
    while True:
        matches = yield from query(self, topic, items)
        state = deepcopy(initial)
        for event in matches.events:
            state = evolve(state, event)
            refuse_unrun("evolve", state)
        if not (events := self._cloud_events(decide(state))):
            return Appended([], None)
        correlate(events)
        try:
            appended = yield from append_unless(self, topic, events, matches.condition)
        except TagConflictError:
            if time.monotonic() >= deadline:
                raise
            yield next(pauses)
            continue
        known = [it.id for it in appended.events if it.duplicate]
        if 0 < len(known) < len(events):
            raise only_appended(len(events) - len(known), len(events), known)
        return appended


def _items_of(session: Session, query: Query) -> list[Json]:
    items = listed(query)
    if not all(isinstance(item, QueryItem) for item in items):
        raise TypeError(f"a query is a QueryItem or a list of them, not {query!r:.80}")
    name = session._types._name
    return [{"tags": listed(it.tags), "types": list(map(name, listed(it.types)))} for it in items]
