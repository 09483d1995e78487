"""What only the blocking client does: requests by urllib3, and handlers on threads."""

import asyncio
import inspect
import os
from collections.abc import Awaitable, Callable
from concurrent.futures import ThreadPoolExecutor
from contextvars import copy_context
from functools import cached_property
from ssl import SSLCertVerificationError
from typing import Any

import urllib3
from urllib3.exceptions import ConnectTimeoutError, HTTPError

from ._handlers import ProcessOptions, Processor
from ._session import CONNECT_SECONDS, TOKEN_HEADER, NoResponse, Request, Response, Session, Steps
from ._types import Event

Handler = Callable[[Event], object]


class Transport(Session):
    def close(self) -> None:
        self._pools.clear()

    def _process(
        self, run: Callable[..., Any], topic: str, handle: Handler, options: ProcessOptions
    ) -> None:
        if inspect.iscoroutinefunction(handle):
            raise TypeError("an async handler needs the client of quipu.aio")

        def call(event: Event) -> object:
            try:
                return handle(event)
            except StopIteration as error:
                # A future of asyncio can't hold this exception, and would never complete.
                raise RuntimeError("the handler raised StopIteration") from error

        with ThreadPoolExecutor(max(1, options.get("at_once", 16))) as threads:

            def in_thread(event: Event) -> Awaitable[object]:
                return asyncio.wrap_future(threads.submit(copy_context().run, call, event))

            def run_in_thread[T](steps: Steps[T]) -> Awaitable[T]:
                return asyncio.to_thread(run, steps)

            asyncio.run(Processor(self, run_in_thread, topic, in_thread, **options).run())

    def _await(self, result: Awaitable[object]) -> object:
        if inspect.iscoroutine(result):
            result.close()
        raise TypeError(f"{result!r} was never run: it needs the client of quipu.aio")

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
        return Response(response.status, response.data, response.headers.get(TOKEN_HEADER))
