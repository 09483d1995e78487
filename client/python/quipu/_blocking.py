"""The blocking client. Do not edit it: scripts/blocking-client.sh generates it from aio.py."""

from collections.abc import Callable, Iterator
from functools import partial, wraps
from time import sleep
from typing import Any, Concatenate, Self, Unpack

from . import _calls, _sql, _tags
from ._calls import LONG_POLL_SECONDS, Key, ReadOptions, Topics
from ._decision import Changes, decide_until_stored
from ._group import Member
from ._handlers import ProcessOptions, Stop
from ._projection import Projector
from ._repository import Aggregates, Decide
from ._session import Request, Session, Steps, show_result_type
from ._types import Appended, Event, KeyVersion, State
from ._urllib3 import Handler, Transport

__all__ = ["Client", "Consumer", "Decision", "Projection", "Repository"]


def _method[**P, T](
    call: Callable[Concatenate[Session, P], Steps[T]],
) -> Callable[Concatenate[Client, P], T]:
    @wraps(call)
    def method(self: Client, /, *args: P.args, **kwargs: P.kwargs) -> T:
        return self._run(call(self, *args, **kwargs))

    show_result_type(method)
    return method


class Client(Transport):
    """A client of a cluster. Threads may share it. Close it, or use `with`."""

    create_topic = _method(_calls.create_topic)
    describe_topic = _method(_calls.describe_topic)
    erase = _method(_calls.erase)
    append = _method(_calls.append)
    append_atomic = _method(_calls.append_atomic)
    page = _method(_calls.page)
    load = _method(_calls.load)
    last = _method(_calls.last)
    state = _method(_calls.state)
    get = _method(_calls.get)
    trace = _method(_calls.trace)
    sql = _method(_sql.sql)
    query = _method(_tags.query)
    append_unless = _method(_tags.append_unless)

    def read(self, topic: Topics, **options: Unpack[ReadOptions]) -> Iterator[Event]:
        """Yields the events that match `where`, up to the end of one topic or several."""
        return self._events(topic, options, 0)

    def follow(self, topic: Topics, **options: Unpack[ReadOptions]) -> Iterator[Event]:
        """Like `read`, but waits for new events, also through an outage."""
        return self._events(topic, options, LONG_POLL_SECONDS)

    def keys(self, topic: str) -> Iterator[KeyVersion]:
        """Yields each key that has events, with its version."""
        cursor = None
        while True:
            keys, cursor = self._run(_calls.keys_after(self, topic, cursor))
            yield from keys
            if cursor is None:
                return

    def decide[**P, T](
        self,
        command: Callable[Concatenate[Decision, P], T],
        /,
        *args: P.args,
        **kwargs: P.kwargs,
    ) -> T:
        """Calls `command` with a `Decision`, appends its events atomically, and returns its result.

        If an aggregate that it has loaded changes meanwhile, `command` is called again.
        """

        def call(decision: Decision) -> Any:
            return command(decision, *args, **kwargs)

        result: T = self._run(decide_until_stored(partial(Decision, self), call))
        return result

    def decide_by_query[S](
        self,
        topic: str,
        query: _tags.Query,
        initial: S,
        evolve: Callable[[S, Event], S],
        decide: Decide[S],
    ) -> Appended:
        """Folds the events that match `query`, and appends what `decide` returns for that state.

        If another such event comes meanwhile, both functions are called again, from `initial`.
        """
        return self._run(_tags.decide_by_query(self, topic, query, initial, evolve, decide))

    def process(self, topic: str, handle: Handler, **options: Unpack[ProcessOptions]) -> None:
        """Calls `handle` for a group's events until `stop` is set, at least once.

        Events of different keys are handled concurrently, and those of one key in order.
        The blocking client uses threads for that.
        An event on which `handle` keeps raising becomes a dead letter.
        """
        if not callable(handle):
            raise TypeError("a handler is a function")
        self._process(self._run, topic, handle, options)

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _events(self, topic: Topics, options: ReadOptions, wait: float) -> Iterator[Event]:
        page = self.page(topic, **options)
        while True:
            yield from page.events
            if not (page.more or wait):
                return
            page = self._run(_calls.page_after(self, topic, page, options, wait))

    def _run[T](self, steps: Steps[T]) -> T:
        resume = partial(steps.send, None)
        while True:
            try:
                step = resume()
            except StopIteration as end:
                result: T = end.value
                return result
            try:
                resume = partial(steps.send, self._perform(step))
            except BaseException as error:
                # Also a cancellation, since the steps may have a connection to close.
                resume = partial(steps.throw, error)

    def _perform(self, step: Any) -> object:
        if isinstance(step, Request):
            return self._send(step)
        if not isinstance(step, float):
            return self._await(step)
        sleep(step)
        return None


class Consumer(Member[Client]):
    """Yields a group's events at least once. Use `with`, which leaves the group.

    An event is handled once the next one is taken, or the block ends without an exception.
    """

    def __enter__(self) -> Self:
        return self

    def __exit__(self, error: object, *_: object) -> None:
        self._client._run(self._leave(handler_failed=error is not None))

    def __iter__(self) -> Self:
        return self

    def __next__(self) -> Event:
        return self._client._run(self._next())


class Repository[T](Aggregates[Client, T]):
    """The aggregates of a topic with `keys=indexed`. `evolve` and `decide` are plain functions."""

    def load(self, key: Key) -> State[T]:
        return self._client._run(self._load(key))

    def execute(self, key: Key, decide: Decide[T]) -> int:
        """Appends what `decide` returns for the current state, and returns the new version.

        After a conflict `decide` is called again, so it must not change the state.
        """
        return self._client._run(self._execute(key, decide))


class Decision(Changes[Client]):
    """What a command of `Client.decide` has loaded, and wants to append."""

    def load[T](self, repository: Repository[T], key: Key) -> T:
        """Returns an aggregate's state. The decision counts only if that stays as it is."""
        return self._client._run(self._load(repository, key))


class Projection(Projector[Client]):
    """Keeps tables of SQLite or PostgreSQL up to date. Each event takes effect exactly once."""

    def run(self, *, stop: Stop | None = None) -> None:
        """Applies events until `stop` is set, through outages of the cluster and the database."""
        self._client._run(self._project(follow=True, stop=stop))

    def catch_up(self) -> None:
        """Applies the events up to the end of the topics."""
        self._client._run(self._project())

    def rebuild(self) -> None:
        """Runs `setup` and applies all events again, in one transaction."""
        self._client._run(self._project(rebuild=True))

    def wait(self, token: str | None = None, *, timeout: float | None = None) -> None:
        """Returns once the tables have all that `token` stands for, by default the client's.

        The projection may run in another process. Raises `UnavailableError` after `timeout`.
        """
        self._client._run(self._wait(token, timeout))
