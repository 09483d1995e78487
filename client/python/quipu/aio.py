"""The client for asyncio: runs the steps of a call with aiohttp."""

import asyncio
from collections.abc import AsyncIterator, Awaitable, Callable, Coroutine
from functools import wraps
from io import BytesIO
from typing import Any, Concatenate, ParamSpec, Self, TypeVar, Unpack

import aiohttp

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

__all__ = ["Client", "Consumer", "Repository"]

P = ParamSpec("P")
T = TypeVar("T")


def _method(
    call: Callable[Concatenate[Session, P], Steps[T]],
) -> Callable[Concatenate["Client", P], Coroutine[Any, Any, T]]:
    @wraps(call)
    async def method(self: "Client", /, *args: P.args, **kwargs: P.kwargs) -> T:
        return await self._run(call(self, *args, **kwargs))

    show_result_type(method)
    return method


class Client(Session):
    """A client of a cluster, for the tasks of one event loop. Close it, or use `async with`."""

    _http: aiohttp.ClientSession | None = None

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

    def read(self, topic: str, **options: Unpack[ReadOptions]) -> AsyncIterator[Event]:
        """Yields the events that match `where`, up to the end of the topic."""
        return self._events(topic, options, 0)

    def follow(self, topic: str, **options: Unpack[ReadOptions]) -> AsyncIterator[Event]:
        """Like `read`, but waits for new events, also through an outage."""
        return self._events(topic, options, LONG_POLL_SECONDS)

    async def process(
        self,
        topic: str,
        handle: Callable[[Event], Awaitable[object]],
        **options: Unpack[ProcessOptions],
    ) -> None:
        """Calls `handle` for a group's events until `stop` is set, at least once.

        Events of different keys are handled concurrently, and those of one key in order.
        An event on which `handle` keeps raising becomes a dead letter.
        """
        if not callable(handle):
            raise TypeError("a handler is a function")
        await Processor(self, self._run, topic, handle, **options).run()

    async def close(self) -> None:
        http, self._http = self._http, None
        if http:
            await http.close()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def _events(self, topic: str, options: ReadOptions, wait: float) -> AsyncIterator[Event]:
        page = await self.page(topic, **options)
        while True:
            for event in page.events:
                yield event
            if not (page.more or wait):
                return
            page = await self._run(_calls.page_after(self, topic, page, options, wait))

    async def _run(self, steps: Steps[T]) -> T:
        response = None
        while True:
            try:
                step = steps.send(response)
            except StopIteration as end:
                result: T = end.value
                return result
            response = await (
                self._send(step) if isinstance(step, Request) else asyncio.sleep(step)
            )

    async def _send(self, request: Request) -> Response | NoResponse:
        if self._http is None:
            # A node accepts 256 connections of one address that have not logged in yet.
            connector = aiohttp.TCPConnector(ssl=self._ssl or True, limit=256)
            self._http = aiohttp.ClientSession(connector=connector)
        method, url, headers, body, seconds = request
        timeout = aiohttp.ClientTimeout(total=seconds, sock_connect=CONNECT_SECONDS)
        data = body and BytesIO(body)
        try:
            async with self._http.request(
                method, url, headers=headers, data=data, timeout=timeout, allow_redirects=False
            ) as response:
                return Response(response.status, await response.read())
        except aiohttp.ClientConnectorCertificateError as error:
            return NoResponse(error, was_sent=False, retriable=False)
        except (aiohttp.ClientError, TimeoutError) as error:
            return NoResponse(error, was_sent=not isinstance(error, aiohttp.ClientConnectorError))


class Consumer(Member[Client]):
    """Like `quipu.Consumer`, for `async with` and `async for`."""

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, error: object, *_: object) -> None:
        await self._client._run(self._leave(handler_failed=error is not None))

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Event:
        return await self._client._run(self._next())


class Repository(Aggregates[Client, T]):
    """Like `quipu.Repository`. `evolve` and `decide` are plain functions."""

    async def load(self, key: Key) -> State[T]:
        return await self._client._run(self._load(key))

    async def execute(self, key: Key, decide: Decide[T]) -> int:
        return await self._client._run(self._execute(key, decide))
