"""The recorder for dynamic consistency boundaries, whose queries and conditions are Quipu's own."""

from collections.abc import Sequence
from typing import Self

from eventsourcing.dcb.api import (
    DCBAppendCondition,
    DCBEvent,
    DCBQuery,
    DCBReadResponse,
    DCBRecorder,
    DCBSequencedEvent,
    DCBSubscription,
)
from eventsourcing.persistence import ProgrammingError

from .._tags import Condition, QueryItem
from .._types import Event, NewEvent
from ._log import SOURCE, Follower, Head, Log, bytes_of, escape, token_of, unescape


class QuipuDCBRecorder(Log, DCBRecorder):
    def read(
        self, query: DCBQuery | None = None, *, after: int | None = None, limit: int | None = None
    ) -> DCBReadResponse:
        """`head` is the last position of the topic, or with `limit` that of the last event."""
        if limit == 0:
            return ReadResponse([], None)
        matches = self._query(_items_of(query), after=after, limit=limit)
        events = [_sequenced(event) for event in matches.events]
        head = Head(matches.next_offset if limit is None else events[-1].position if events else 0)
        head.token = matches.token
        return ReadResponse(events, head or None)

    def append(
        self, events: Sequence[DCBEvent], condition: DCBAppendCondition | None = None
    ) -> int:
        if not events:
            raise ProgrammingError("an append needs an event")
        new = [
            NewEvent(it.type, bytes(it.data), source=SOURCE, tags=list(map(escape, it.tags)))
            for it in events
        ]
        if condition is None:
            return self._append(new, None)[-1]
        query, after = _items_of(condition.fail_if_events_match), condition.after
        return self._append(new, Condition(query, max(after or 0, 0), token_of(after)))[-1]

    def subscribe(
        self, query: DCBQuery | None = None, *, after: int | None = None
    ) -> DCBSubscription[Self]:
        return EventSubscription(self, query, after)


class ReadResponse(DCBReadResponse):
    def __init__(self, events: list[DCBSequencedEvent], head: int | None) -> None:
        self._events, self._head = iter(events), head

    @property
    def head(self) -> int | None:
        return self._head

    def __next__(self) -> DCBSequencedEvent:
        return next(self._events)


class EventSubscription[R: QuipuDCBRecorder](DCBSubscription[R]):
    def __init__(self, recorder: R, query: DCBQuery | None, after: int | None) -> None:
        super().__init__(recorder, query, after)
        self._follower = Follower(recorder, _items_of(query), after)

    def __next__(self) -> DCBSequencedEvent:
        return _sequenced(self._follower.next(lambda: self._has_been_stopped))


def _items_of(query: DCBQuery | None) -> list[QueryItem]:
    items = query.items if query else []
    return [QueryItem(tags=list(map(escape, it.tags)), types=it.types) for it in items]


def _sequenced(event: Event) -> DCBSequencedEvent:
    tags = list(map(unescape, event.tags))
    return DCBSequencedEvent(DCBEvent(event.type or "", bytes_of(event), tags), event.offset + 1)
