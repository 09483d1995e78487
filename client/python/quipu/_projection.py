"""Applies events to a read model in the one order, and commits their cursor with its rows."""

import re
import time
from collections.abc import Callable
from typing import Any

from ._callbacks import refuse_unrun
from ._calls import Topics, describe_held_back, page, topic_list
from ._database import Database, is_conflict
from ._errors import UnavailableError, client_problem
from ._handlers import Stop
from ._session import (
    OUTAGE_PAUSE_SECONDS,
    Session,
    Steps,
    backoff,
    checked_token,
    result_of,
    warn,
    warn_of_outage,
)
from ._types import Event, Page, caused_by

# An idle projection sees its `stop` after this time.
POLL_SECONDS = 1.0


class StoppedError(Exception):
    pass


class Projector[C: Session]:
    def __init__(
        self,
        client: C,
        name: str,
        topics: Topics,
        handle: Callable[[Any, Event], object],
        *,
        connect: Callable[[], Any],
        setup: str = "",
        where: str | None = None,
    ) -> None:
        """`connect` opens a connection of sqlite3 or psycopg, which `handle` gets with each event.

        `setup` is SQL that leaves empty tables. It runs before the first event, also of a rebuild.
        """
        if not (callable(handle) and callable(connect) and isinstance(setup, str)):
            raise TypeError("handle and connect are functions, and setup is SQL")
        if not (isinstance(name, str) and 0 < len(name) <= 255):
            raise ValueError("a projection's name has 1 to 255 characters")
        if re.search(r"(?i)\bpragma\s+foreign_keys\b", setup):
            raise ValueError("PRAGMA foreign_keys has no effect in setup; run it in connect")
        self._client, self._name, self._topics = client, name, topic_list(topics)
        self._handle, self._connect, self._setup, self._where = handle, connect, setup, where

    def _project(
        self, *, follow: bool = False, rebuild: bool = False, stop: Stop | None = None
    ) -> Steps[None]:
        # The first contact fails like any call, since an address may be wrong.
        yield from page(self._client, self._topics, start="latest", ordered=True, limit=1)
        pauses, was_connected = backoff(OUTAGE_PAUSE_SECONDS), False
        warned = time.monotonic()
        while not (stop and stop.is_set()):
            database = None
            try:
                database = yield from self._open()
                was_connected = True
                yield from database.prepare(writes=True)
                while (yield from self._advance(database, follow, rebuild, stop)):
                    pauses, warned = backoff(OUTAGE_PAUSE_SECONDS), time.monotonic()
                return
            except StoppedError:
                return
            except Exception as error:
                is_down = database.is_broken() if database else was_connected
                if not (is_down or is_conflict(error) or isinstance(error, UnavailableError)):
                    raise
                if is_down or time.monotonic() >= warned + self._client._timeout:
                    warn(f"the projection {self._name} tries again: {error}")
                    warned = time.monotonic()
            finally:
                if database:
                    yield from database.close()
            yield next(pauses)

    def _open(self) -> Steps[Database]:
        return Database((yield from result_of(self._connect())), self._name, self._where)

    def _advance(
        self, database: Database, follow: bool, rebuild: bool, stop: Stop | None
    ) -> Steps[bool]:
        """Makes at most one transaction. Returns whether another must follow."""
        stored = None if rebuild else (yield from database.cursor())
        # BEFORE the transaction, so that an idle projection holds no lock.
        read = yield from self._page(stored, follow and stored is not None, stop)
        if read.cursor != stored:
            if not (yield from database.begin(stored, rebuild=rebuild)):
                return True
            if stored is None and self._setup:
                yield from database.run_script(self._setup)
            yield from self._apply(database, read.events)
            while not read.complete or (rebuild and read.more):
                read = yield from self._page(read.cursor, not (read.complete or read.more), stop)
                yield from self._apply(database, read.events)
            yield from database.commit(read.cursor)
        return follow or read.more

    def _page(self, cursor: str | None, waits: bool, stop: Stop | None) -> Steps[Page]:
        while not (stop and stop.is_set()):
            try:
                read = yield from self._read(cursor, wait=POLL_SECONDS if waits else 0)
            except UnavailableError as error:
                warn_of_outage(error)
                yield OUTAGE_PAUSE_SECONDS
                continue
            if read.undecided:
                warn(
                    f"the filter of the projection {self._name} leaves out events that lack a "
                    "field which it names, or have it with another type, such as a decimal's text"
                )
            if waits or not (read.held_back_by and read.cursor == cursor):
                return read
            waits = True
        raise StoppedError

    def _apply(self, database: Database, events: list[Event]) -> Steps[None]:
        for event in events:
            try:
                with caused_by(event):
                    result = yield from result_of(self._handle(database.connection, event))
                refuse_unrun("the handler", result)
            except Exception as error:
                place = f"{event.topic}/{event.partition}:{event.offset}"
                error.add_note(f"the projection {self._name} has failed at {place}")
                raise

    def _wait(self, token: str | None, timeout: float | None) -> Steps[None]:
        token = self._client.token if token is None else checked_token(token)
        deadline = time.monotonic() + (self._client._timeout if timeout is None else timeout)
        database = yield from self._open()
        try:
            yield from database.prepare(writes=False)
            pauses = backoff(0.1)
            while lack := (yield from self._lack(database, token)):
                if time.monotonic() >= deadline:
                    detail = f"the projection {self._name} {lack}"
                    raise UnavailableError(client_problem("TIMED_OUT", detail))
                yield next(pauses)
        finally:
            yield from database.close()

    def _lack(self, database: Database, token: str | None) -> Steps[str | None]:
        """Why the read model may lack an event up to `token`, if it may."""
        try:
            cursor = yield from database.cursor()
        except Exception as error:
            if not is_conflict(error):
                raise
            return "has a locked database"
        if cursor is None:
            return "has never run"
        while True:
            read = yield from self._read(cursor, limit=1)
            for event in read.events:
                is_later = token and event.position and event.position[:16] > token
                place = f"{event.topic}/{event.partition}:{event.offset}"
                return None if is_later else f"has not applied {place}"
            if not read.more:
                return None
            if read.held_back_by:
                return f"waits for {describe_held_back(read.held_back_by)}"
            cursor = read.cursor

    def _read(self, cursor: str | None, **options: Any) -> Steps[Page]:
        return page(
            self._client, self._topics, where=self._where, cursor=cursor, ordered=True, **options
        )
