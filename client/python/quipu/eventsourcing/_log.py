"""A topic with `tags=indexed`, with the positions and the errors of `eventsourcing`.

Invariant: an event's position is its offset plus 1. So the events after the position N are those
from the offset N, and the last position is the end of the topic.
"""

import json
import re
from collections import deque
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import replace
from time import sleep
from typing import Any
from urllib.parse import quote, unquote

from eventsourcing.persistence import DataError, IntegrityError, OperationalError, ProgrammingError

from .._blocking import Client
from .._errors import NotFoundError, QuipuError, TagConflictError, UnavailableError
from .._session import OUTAGE_PAUSE_SECONDS, warn_of_outage
from .._tags import Condition, Matches, Query
from .._types import Event, NewEvent

# A cluster's defaults must not delete events on which decisions depend.
SETTINGS = {
    "tags": "indexed",
    "cleanup.policy": "delete",
    "retention.ms": "-1",
    "retention.bytes": "-1",
}
SOURCE = "/eventsourcing"
PAGE_EVENTS = 1000
# A subscription notices after at most this time that another thread has stopped it.
POLL_SECONDS = 0.5
# What a tag can't hold, control characters, and the sign that escapes them.
ESCAPED = re.compile(r"[%,\x00-\x1f\x7f-\x9f]|\A\s|\s\Z")
EMPTY = "%"


class Head(int):
    """The position of a read, which the library hands back as `after`, with its token."""

    token: str | None = None


def token_of(position: int | None) -> str | None:
    return position.token if isinstance(position, Head) else None


class Log:
    def __init__(self, client: Client, topic: str) -> None:
        self.client = client
        self.topic = topic

    def create_topic(self) -> None:
        """Creates the topic, unless it exists."""
        with library_errors():
            self.client.create_topic(self.topic, partitions=1, settings=SETTINGS)

    def _query(self, query: Query, *, after: int | None = None, **options: Any) -> Matches:
        """Unlike the client's call, it finds nothing after a position that does not exist yet."""
        start, token = max(after or 0, 0), token_of(after)
        with library_errors():
            try:
                return self.client.query(
                    self.topic, query, from_offset=start, token=token, **options
                )
            except QuipuError as error:
                if error.code != "OFFSET_OUT_OF_RANGE":
                    raise
                last = self.client.query(self.topic, backward=True, limit=1, token=token)
                # The same code stands for deleted events, which a reader must not skip unawares.
                if start < last.log_start_offset:
                    raise
        # The topic may have grown since the refusal, by events that this query has not looked at.
        end = min(start, last.next_offset)
        return replace(last, query=query, events=[], start_offset=end, next_offset=end, more=False)

    def _append(self, events: Sequence[NewEvent], condition: Condition | None) -> list[int]:
        """Appends all events or none, and returns their positions."""
        with library_errors():
            if condition:
                placed = self.client.append_unless(self.topic, events, condition).events
            else:
                placed = self.client.append(self.topic, events).events
        positions = [it.offset + 1 for it in placed if it.offset is not None]
        if len(positions) < len(events):
            raise OperationalError("the events are stored, but their positions are not known")
        return positions


class Follower:
    """Gives the matching events of a subscription, also through an outage.

    A position beyond the end is an error here: after a restore, waiting for it would skip events.
    """

    def __init__(self, log: Log, query: Query, after: int | None) -> None:
        self._log, self._query, self._after = log, query, max(after or 0, 0)
        self._events: deque[Event] = deque()
        self._token = token_of(after)

    def next(self, is_stopped: Callable[[], bool]) -> Event:
        while not is_stopped():
            if self._events:
                return self._events.popleft()
            with library_errors():
                self._poll()
        raise StopIteration

    def _poll(self) -> None:
        try:
            matches = self._log.client.query(
                self._log.topic,
                self._query,
                from_offset=self._after,
                limit=PAGE_EVENTS,
                wait=POLL_SECONDS,
                token=self._token,
            )
        except UnavailableError as error:
            warn_of_outage(error)
            sleep(OUTAGE_PAUSE_SECONDS)
        else:
            self._events.extend(matches.events)
            self._after, self._token = matches.next_offset, matches.token


@contextmanager
def library_errors() -> Iterator[None]:
    """The `QuipuError` stays as the cause, for its `may_have_happened`."""
    try:
        yield
    except TagConflictError as error:
        raise IntegrityError(str(error)) from error
    except NotFoundError as error:
        raise ProgrammingError(str(error)) from error
    except QuipuError as error:
        is_refused = error.code in ("INVALID_ARGUMENT", "BATCH_TOO_LARGE")
        raise (DataError if is_refused else OperationalError)(str(error)) from error


def escape(text: str) -> str:
    """Percent-encodes only what it must, so that other clients see most tags as they are."""
    return ESCAPED.sub(lambda found: quote(found[0]), text) or EMPTY


def unescape(text: str) -> str:
    return "" if text == EMPTY else unquote(text)


def bytes_of(event: Event) -> bytes:
    """The data of an event, which another client may have appended as JSON."""
    return event.data if isinstance(event.data, bytes) else json.dumps(event.data).encode()
