"""The recorders of aggregates, applications and tracking.

A stored event has the tags `stored`, `originator:ID` and `version:ID:N`, and is appended unless an
event has the last of these. A tracking record is an event with the tag `tracking:APPLICATION`.
Keys can't serve here: their versions can't skip numbers, as those of snapshots do, and an atomic
append to several keys would leave gaps in the notification ids.
"""

import time
from collections.abc import Iterator, Sequence
from hashlib import sha256
from itertools import batched, islice
from typing import Any
from uuid import UUID

from eventsourcing.persistence import (
    AggregateRecorder,
    ApplicationRecorder,
    IntegrityError,
    Notification,
    OperationalError,
    ProcessRecorder,
    StoredEvent,
    Subscription,
    Tracking,
    TrackingRecorder,
)

from .._session import backoff
from .._tags import Condition, Matches, QueryItem
from .._types import Event, NewEvent
from ._log import PAGE_EVENTS, SOURCE, Follower, Log, bytes_of, escape, unescape

STORED = "stored"
TRACKING_TYPE = "eventsourcing.tracking"
QUERY_TAGS_MAX = 1000
# Leaves room in a tag's 255 bytes for its prefix and a version.
NAME_BYTES_MAX = 200


class Records(Log):
    """Inserts stored events and tracking records, alone or together."""

    def _insert(self, events: Sequence[StoredEvent], tracking: Tracking | None) -> list[int]:
        """Returns the positions of `events`."""
        versions = [_version_item(it.originator_id, it.originator_version) for it in events]
        if len({item.tags[0] for item in versions}) < len(events):
            raise IntegrityError("two of the events have the same originator and version")
        new = [_new_event(event) for event in events]
        if tracking is None and len(versions) <= QUERY_TAGS_MAX:
            return self._append(new, Condition(versions)) if new else []
        # One condition can't say all this, so queries check it, and the condition keeps them true.
        originators = {_originator_tag(it.originator_id) for it in events}
        guarded = originators if len(originators) < QUERY_TAGS_MAX else {STORED}
        if tracking:
            guarded.add(tag := _tracking_tag(tracking.application_name))
            data = {"application": tracking.application_name, "id": tracking.notification_id}
            new.append(NewEvent(TRACKING_TYPE, data, source=SOURCE, tags=[tag]))
        guard = [QueryItem(tags=[tag]) for tag in guarded]
        deadline, pauses = time.monotonic() + self.client._timeout, backoff(0.2)
        while True:
            first, *_ = self._check(versions, tracking)
            try:
                positions = self._append(new, Condition(guard, first.next_offset, first.token))
            except IntegrityError as error:
                if time.monotonic() >= deadline:
                    raise OperationalError("other writers kept overtaking this insert") from error
                time.sleep(next(pauses))
            else:
                return positions[: len(events)]

    def _check(self, versions: list[QueryItem], tracking: Tracking | None) -> Iterator[Matches]:
        """Raises `IntegrityError` for what is recorded already. Yields each query's result."""
        if tracking:
            last = self._last_tracking(tracking.application_name)
            if last.events and last.events[0].data["id"] >= tracking.notification_id:
                raise IntegrityError(f"{tracking} is not after {last.events[0].data['id']}")
            yield last
        for items in batched(versions, QUERY_TAGS_MAX, strict=False):
            found = self._query(items, limit=1)
            if found.events:
                it = _notification(found.events[0])
                raise IntegrityError(f"{it.originator_id} has a version {it.originator_version}")
            yield found

    def _last_tracking(self, application_name: str) -> Matches:
        item = QueryItem(tags=[_tracking_tag(application_name)])
        return self._query(item, backward=True, limit=1)


class QuipuAggregateRecorder(Records, AggregateRecorder):
    def insert_events(
        self, stored_events: Sequence[StoredEvent], **kwargs: Any
    ) -> Sequence[int] | None:
        self._insert(stored_events, None)
        return None

    def select_events(
        self,
        originator_id: UUID | str,
        *,
        gt: int | None = None,
        lte: int | None = None,
        desc: bool = False,
        limit: int | None = None,
    ) -> Sequence[StoredEvent]:
        """`limit` takes the events that were recorded first, or with `desc` last."""
        after, last = self._positions(originator_id, gt, lte)
        size = min(limit or PAGE_EVENTS, PAGE_EVENTS)
        selected = (
            StoredEvent(it.originator_id, it.originator_version, it.topic, it.state)
            for it in map(_notification, self._events(originator_id, after, last, desc, size))
            if (gt is None or it.originator_version > gt)
            and (lte is None or it.originator_version <= lte)
        )
        return sorted(islice(selected, limit), key=lambda it: it.originator_version, reverse=desc)

    def _positions(self, id: UUID | str, gt: int | None, lte: int | None) -> tuple[int, int | None]:
        """A range that has these versions: after the first position, and up to the second.

        Snapshots can be taken in any order, so theirs is the whole topic.
        """
        return 0, None

    def _events(
        self, id: UUID | str, after: int, last: int | None, backward: bool, size: int
    ) -> Iterator[Event]:
        item = QueryItem(tags=[_originator_tag(id)])
        while last is None or after < last:
            page = self._query(item, after=after, before_offset=last, backward=backward, limit=size)
            yield from page.events
            if not page.more:
                return
            after, last = (after, page.start_offset) if backward else (page.next_offset, last)
            size = min(4 * size, PAGE_EVENTS)


class QuipuApplicationRecorder(QuipuAggregateRecorder, ApplicationRecorder):
    def insert_events(
        self, stored_events: Sequence[StoredEvent], **kwargs: Any
    ) -> Sequence[int] | None:
        return self._insert(stored_events, None)

    def select_notifications(
        self,
        start: int | None,
        limit: int,
        stop: int | None = None,
        topics: Sequence[str] = (),
        *,
        inclusive_of_start: bool = True,
    ) -> Sequence[Notification]:
        after = max(0, (start or 0) - inclusive_of_start)
        if limit == 0 or (stop is not None and stop <= after):
            return []
        item = QueryItem(tags=[STORED], types=topics)
        matches = self._query(item, after=after, before_offset=stop, limit=limit)
        return [_notification(event) for event in matches.events]

    def max_notification_id(self) -> int | None:
        last = self._query(QueryItem(tags=[STORED]), backward=True, limit=1).events
        return last[0].offset + 1 if last else None

    def subscribe(
        self, gt: int | None = None, topics: Sequence[str] = ()
    ) -> Subscription[ApplicationRecorder]:
        return NotificationSubscription(self, gt, topics)

    def _positions(self, id: UUID | str, gt: int | None, lte: int | None) -> tuple[int, int | None]:
        """An application records each aggregate's events in the order of their versions."""
        items = [_version_item(id, version) for version in {gt, lte} if version is not None]
        bounds = map(_notification, self._query(items).events if items else ())
        positions: dict[int | None, int] = {it.originator_version: it.id for it in bounds}
        return positions.get(gt, 0), positions.get(lte)


class NotificationSubscription(Subscription[QuipuApplicationRecorder]):
    def __init__(
        self, recorder: QuipuApplicationRecorder, gt: int | None, topics: Sequence[str]
    ) -> None:
        super().__init__(recorder, gt, topics)
        self._follower = Follower(recorder, QueryItem(tags=[STORED], types=topics), gt)

    def __next__(self) -> Notification:
        return _notification(self._follower.next(lambda: self._has_been_stopped))


class QuipuTrackingRecorder(Records, TrackingRecorder):
    def insert_tracking(self, tracking: Tracking) -> None:
        self._insert([], tracking)

    def max_tracking_id(self, application_name: str) -> int | None:
        last = self._last_tracking(application_name).events
        return int(last[0].data["id"]) if last else None


class QuipuProcessRecorder(QuipuTrackingRecorder, QuipuApplicationRecorder, ProcessRecorder):
    """Each tracking record takes a position, and so leaves a gap in the notification ids."""

    def insert_events(
        self, stored_events: Sequence[StoredEvent], **kwargs: Any
    ) -> Sequence[int] | None:
        return self._insert(stored_events, kwargs.get("tracking"))


def _new_event(event: StoredEvent) -> NewEvent:
    id, version = event.originator_id, event.originator_version
    return NewEvent(
        event.topic,
        bytes(event.state),
        source=SOURCE,
        subject=escape(str(id)),
        tags=[STORED, _originator_tag(id), *_version_item(id, version).tags],
        # As text, since an integer of CloudEvents has only 32 bits.
        extensions={
            "originatorversion": str(version),
            "originatortype": "uuid" if isinstance(id, UUID) else "text",
        },
    )


def _notification(event: Event) -> Notification:
    id = unescape(event.subject or "")
    return Notification(
        originator_id=UUID(id) if event.headers["ce_originatortype"] == "uuid" else id,
        originator_version=int(event.headers["ce_originatorversion"] or ""),
        topic=event.type or "",
        state=bytes_of(event),
        id=event.offset + 1,
    )


def _originator_tag(id: UUID | str) -> str:
    return f"originator:{_name(str(id))}"


def _version_item(id: UUID | str, version: int) -> QueryItem:
    return QueryItem(tags=[f"version:{_name(str(id))}:{version}"])


def _tracking_tag(application_name: str) -> str:
    return f"tracking:{_name(application_name)}"


def _name(text: str) -> str:
    """A long name is hashed. No escaped one looks like that, since `%s` is not an escape."""
    name = escape(text)
    if len(name.encode()) <= NAME_BYTES_MAX:
        return name
    return f"%sha256:{sha256(text.encode()).hexdigest()}"
