"""The blocking client: runs the steps of a call with urllib3."""

import asyncio
import inspect
import os
import time
from collections.abc import Awaitable, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import cached_property, wraps
from ssl import SSLCertVerificationError
from typing import Concatenate, ParamSpec, Self, TypeVar, Unpack

import urllib3
from urllib3.exceptions import ConnectTimeoutError, HTTPError

from . import _calls
from ._calls import LONG_POLL_SECONDS, Key, ReadOptions
from ._group import Member
from ._handlers import ProcessOptions, Processor
from ._repository import Aggregates, Decide
from ._session import (
    CONNECT_SECONDS,
    NoResponse,
    Request,
    Response,
    Session,
    Steps,
    show_result_type,
)
from ._types import Event, State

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


class Client(Session):
    """A client of a cluster. Threads may share it."""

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

    def process(
        self, topic: str, handle: Callable[[Event], object], **options: Unpack[ProcessOptions]
    ) -> None:
        """Calls `handle` for a group's events until `stop` is set, at least once.

        Events of different keys are handled by several threads, and those of one key in order.
        An event on which `handle` keeps raising becomes a dead letter.
        """
        if inspect.iscoroutinefunction(handle):
            raise TypeError("an async handler needs the client of quipu.aio")
        if not callable(handle):
            raise TypeError("a handler is a function")

        def call(event: Event) -> object:
            try:
                return handle(event)
            except StopIteration as error:
                # A future of asyncio can't hold this exception, and would never complete.
                raise RuntimeError("the handler raised StopIteration") from error

        with ThreadPoolExecutor(max(1, options.get("at_once", 16))) as threads:

            def in_thread(event: Event) -> Awaitable[object]:
                return asyncio.wrap_future(threads.submit(call, event))

            def run(steps: Steps[T]) -> Awaitable[T]:
                return asyncio.to_thread(self._run, steps)

            asyncio.run(Processor(self, run, topic, in_thread, **options).run())

    def close(self) -> None:
        self._pools.clear()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def _events(self, topic: str, options: ReadOptions, wait: float) -> Iterator[Event]:
        page = self.page(topic, **options)
        yield from page.events
        while page.more or wait:
            page = self._run(_calls.page_after(self, topic, page, options, wait))
            yield from page.events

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
                time.sleep(step)

    @cached_property
    def _pools(self) -> dict[int, urllib3.PoolManager]:
        """By process, since a forked one must not use its parent's sockets."""
        return {}

    def _send(self, request: Request) -> Response | NoResponse:
        pool = self._pools.get(os.getpid())
        if pool is None:
            pool = self._pools[os.getpid()] = urllib3.PoolManager(maxsize=64, ssl_context=self._ssl)
        method, url, headers, body, seconds = request
        timeout = urllib3.Timeout(connect=CONNECT_SECONDS, read=seconds)
        try:
            response = pool.urlopen(
                method,
                url,
                redirect=False,
                headers=headers,
                body=body,
                timeout=timeout,
                retries=False,
            )
        except HTTPError as error:
            if any(isinstance(cause, SSLCertVerificationError) for cause in error.args):
                return NoResponse(error, was_sent=False, retriable=False)
            return NoResponse(error, was_sent=not isinstance(error, ConnectTimeoutError))
        return Response(response.status, response.data)


class Consumer(Member[Client]):
    """Yields a group's events at least once. Use it in a `with` block, which leaves the group.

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
    """The aggregates of a topic with `keys=indexed`."""

    def load(self, key: Key) -> State[T]:
        return self._client._run(self._load(key))

    def execute(self, key: Key, decide: Decide[T]) -> int:
        """Appends what `decide` returns for the current state, and returns the new version.

        After a conflict `decide` is called again, so it must not change the state.
        """
        return self._client._run(self._execute(key, decide))
