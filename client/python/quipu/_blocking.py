"""The blocking client. Do not edit it: scripts/blocking-client.sh generates it from aio.py."""

from collections.abc import Callable, Iterator
from functools import wraps
from time import sleep
from typing import Concatenate, ParamSpec, Self, TypeVar, Unpack

from . import _calls
from ._calls import LONG_POLL_SECONDS, Key, ReadOptions
from ._group import Member
from ._handlers import ProcessOptions
from ._repository import Aggregates, Decide
from ._session import Request, Session, Steps, show_result_type
from ._types import Event, State
from ._urllib3 import Handler, Transport

__all__ = ["Client", "Consumer", "Repository"]

P = ParamSpec("P")
T = TypeVar("T")


def _method(
    call: Callable[Concatenate[Session, P], Steps[T]],
) -> Callable[Concatenate["Client", P], T]:
    @wraps(call)
    def method(self: "Client", /, *args: P.args, **kwargs: P.kwargs) -> T:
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
    state = _method(_calls.state)
    get = _method(_calls.get)
    trace = _method(_calls.trace)

    def read(self, topic: str, **options: Unpack[ReadOptions]) -> Iterator[Event]:
        """Yields the events that match `where`, up to the end of the topic."""
        return self._events(topic, options, 0)

    def follow(self, topic: str, **options: Unpack[ReadOptions]) -> Iterator[Event]:
        """Like `read`, but waits for new events, also through an outage."""
        return self._events(topic, options, LONG_POLL_SECONDS)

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

    def _events(self, topic: str, options: ReadOptions, wait: float) -> Iterator[Event]:
        page = self.page(topic, **options)
        while True:
            yield from page.events
            if not (page.more or wait):
                return
            page = self._run(_calls.page_after(self, topic, page, options, wait))

    def _run(self, steps: Steps[T]) -> T:
        response = None
        while True:
            try:
                step = steps.send(response)
            except StopIteration as end:
                result: T = end.value
                return result
            if isinstance(step, Request):
                response = self._send(step)
            else:
                sleep(step)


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


class Repository(Aggregates[Client, T]):
    """The aggregates of a topic with `keys=indexed`. `evolve` and `decide` are plain functions."""

    def load(self, key: Key) -> State[T]:
        return self._client._run(self._load(key))

    def execute(self, key: Key, decide: Decide[T]) -> int:
        """Appends what `decide` returns for the current state, and returns the new version.

        After a conflict `decide` is called again, so it must not change the state.
        """
        return self._client._run(self._execute(key, decide))
