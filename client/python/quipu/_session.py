"""A client's settings, and the retries and failover of its calls. No I/O."""

import inspect
import json
import os
import random
import re
import time
import uuid
import warnings
from base64 import b64encode
from collections.abc import Awaitable, Callable, Generator, Iterator, Mapping, Sequence
from concurrent.futures import Future
from contextlib import contextmanager
from decimal import Decimal
from ssl import SSLContext
from typing import Any, NamedTuple, get_args
from urllib.parse import urlencode, urlsplit

from ._errors import QuipuWarning, UnavailableError, error_of
from ._event_types import EventTypes
from ._json import is_record, to_json
from ._login import RenewedToken, problem_of
from ._types import Event, Json, cloud_event_of, event_of

CONNECT_SECONDS = 2.0
# A node retries for 10 s by itself; a longer silence means that it hangs.
ATTEMPT_SECONDS = 12.0
# How a node of release 0.4 refuses an append with the token of a load.
TOKEN_REFUSED = "unknown field `load_token`"
SEQUENCE_MAX = 32767
OUTAGE_PAUSE_SECONDS = 1.0
TOKEN_HEADER = "Quipu-Token"
# A client keeps so many of its highest tokens, in case that the nodes refuse one of `observe`.
TOKENS_MAX = 16
TOKEN_POLL_SECONDS = 0.005


class Request(NamedTuple):
    method: str
    url: str
    headers: dict[str, str]
    body: bytes | None
    seconds: float


class Response(NamedTuple):
    status: int
    body: bytes
    token: str | None = None


class NoResponse(NamedTuple):
    error: Exception
    was_sent: bool
    retriable: bool = True


# A call yields a request to get its `Response` or `NoResponse`, the seconds of a pause, or what an
# async function of the application has returned, to get its result.
type Steps[T] = Generator[Request | float | Awaitable[Any], Any, T]


class Session:
    def __init__(
        self,
        urls: str | Sequence[str] | None = None,
        *,
        user: str | None = None,
        password: str = "",
        token: str | Callable[[], str] | None = None,
        ssl: SSLContext | None = None,
        client_id: str | None = None,
        timeout: float = 30.0,
        types: EventTypes | None = None,
    ) -> None:
        """`urls` are nodes or a load balancer. Default: `$QUIPU_URL`, or a local cluster.

        A call is retried for `timeout` seconds. `token` is a login, unlike the property; a function
        is called for each new token, on another thread.
        With `types`, the data of events are objects of the application's classes.
        """
        if not isinstance(types, EventTypes | None):
            raise TypeError("types is an EventTypes")
        self._types = types or EventTypes({})
        self._tokens: set[str] = set()
        urls = urls or os.environ.get("QUIPU_URL") or "http://127.0.0.1:9600"
        urls = urls.replace(",", " ").split() if isinstance(urls, str) else urls
        self._urls = [url.rstrip("/") for url in urls]
        self._node = 0
        self._ssl = ssl
        self._timeout = timeout
        self._idle_keys: dict[int, list[tuple[str, int]]] = {}
        self._headers = {"Content-Type": "application/json"}
        if client_id is not None:
            self._headers["Quipu-Client-Id"] = client_id
        self._login = RenewedToken(token) if callable(token) else None
        if isinstance(token, str):
            self._headers["Authorization"] = f"Bearer {token.strip()}"
        elif user is not None:
            login = b64encode(f"{user}:{password}".encode()).decode()
            self._headers["Authorization"] = f"Basic {login}"
        schemes = {urlsplit(url).scheme for url in self._urls}
        if not schemes or not schemes <= {"http", "https"}:
            raise ValueError("a URL begins with http:// or https://")
        if (self._login or "Authorization" in self._headers) and "http" in schemes:
            raise ValueError("a login needs https")

    @property
    def token(self) -> str | None:
        """Stands for all that this client has read or appended. Its appends come after that."""
        return max(self._tokens.copy(), default=None)

    def observe(self, token: str) -> None:
        """Takes the `token` of another client: later appends come after all that it has seen."""
        # No thread ever removes the highest, so this needs no lock.
        self._tokens.add(checked_token(token))
        self._tokens.difference_update(sorted(self._tokens.copy())[:-TOKENS_MAX])

    def _event(self, json: Json) -> Event:
        return self._types._decode(event_of(json))

    def _cloud_events(self, events: Any) -> list[Json]:
        many = [events] if is_record(events) or isinstance(events, Mapping) else events
        return [cloud_event_of(self._types._encode(event)) for event in many]

    def _call(
        self,
        method: str,
        path: str,
        query: Mapping[str, object] | None = None,
        body: object = None,
        headers: Mapping[str, str] | None = None,
        wait: float = 0.0,
        work: float = 0.0,
        is_read: bool = False,
    ) -> Steps[Any]:
        """Makes a call that is safe to repeat, and for which a node may wait `wait` seconds.

        An attempt may take `work` seconds more, which do not extend the time for retries.
        `is_read` marks a POST that changes nothing, so that its outcome is never unknown.
        """
        pairs = [(name, value) for name, value in (query or {}).items() if value is not None]
        target = f"{path}?{urlencode(pairs)}" if pairs else path
        text = json.dumps(
            body, separators=(",", ":"), ensure_ascii=False, allow_nan=False, default=to_json
        )
        content = None if body is None else text.encode()
        all_headers = {**self._headers, **(headers or {})}
        seconds = min(ATTEMPT_SECONDS, self._timeout) + wait + work
        deadline = time.monotonic() + self._timeout + wait
        pauses, is_unknown = backoff(1.0), False
        while True:
            node, token = self._node, self.token
            sent = all_headers | {TOKEN_HEADER: token} if token else all_headers
            request = Request(method, self._urls[node] + target, sent, content, seconds)
            succeeded, answer = yield from self._attempt(self._urls[node], request)
            if succeeded:
                for warning in answer.get("warnings", ()):
                    warn(warning)
                return answer
            if token and answer["detail"].startswith(TOKEN_HEADER) and time.monotonic() < deadline:
                # Otherwise one forged token, as from a cookie, would fail all later calls.
                self._tokens.discard(token)
                warn(f"the token {token} is dropped: {answer['detail']}")
                continue
            is_unknown |= answer["outcome"] == "unknown" and method != "GET" and not is_read
            # Only a newer node can tell whether such an append is stored.
            is_too_old = is_unknown and TOKEN_REFUSED in answer["detail"]
            if not (answer["retriable"] or is_too_old) or time.monotonic() >= deadline:
                # A node recognises a retry BEFORE it checks the condition.
                is_unknown &= answer["code"] not in ("KEY_VERSION_CONFLICT", "TAG_CONFLICT")
                raise error_of(answer | {"outcome": "unknown" if is_unknown else "definite"})
            self._node = (node + 1) % len(self._urls)
            yield next(pauses)

    def _attempt(self, url: str, request: Request) -> Steps[tuple[bool, Any]]:
        """Sends a request with the current login. Returns what `_parse` does."""
        login = self._login.current() if self._login else None
        if isinstance(login, Future):
            try:
                login = yield from self._result(login, request.seconds)
            except Exception as error:
                return False, problem_of(error)
        if login:
            request = request._replace(
                headers=request.headers | {"Authorization": f"Bearer {login}"}
            )
        response = yield request
        if isinstance(response, Response) and response.token:
            self.observe(response.token)
        succeeded, answer = _parse(url, response)
        if self._login and login and not succeeded and answer["code"] == "UNAUTHENTICATED":
            answer["retriable"] = self._login.on_refused(login)
        return succeeded, answer

    def _result(self, fetch: Future[str], seconds: float) -> Steps[str]:
        """Waits in pauses, which suit both the blocking client and that for asyncio."""
        deadline = time.monotonic() + seconds
        while not fetch.done():
            if time.monotonic() >= deadline:
                raise TimeoutError("no answer in time")
            yield TOKEN_POLL_SECONDS
        return fetch.result()

    @contextmanager
    def _idempotency(self) -> Iterator[dict[str, str]]:
        """Lends a key to one append. A forked process must not go on with its parent's keys."""
        idle = self._idle_keys.setdefault(os.getpid(), [])
        try:
            key, sequence = idle.pop()
        except IndexError:
            key, sequence = str(uuid.uuid4()), 0
        try:
            yield {"Idempotency-Key": key, "Idempotency-Sequence": str(sequence)}
        finally:
            if sequence < SEQUENCE_MAX:
                idle.append((key, sequence + 1))


def outlasting[T](call: Callable[[], Steps[T]]) -> Steps[T]:
    """Repeats a call of a subscription until the cluster is available again."""
    while True:
        try:
            return (yield from call())
        except UnavailableError as error:
            warn_of_outage(error)
        yield OUTAGE_PAUSE_SECONDS


def checked_token(token: str) -> str:
    if not (isinstance(token, str) and re.fullmatch("[0-9a-f]{16}", token)):
        raise ValueError(f"a token has 16 hex digits, unlike {token!r:.40}")
    return token


def result_of[T](returned: Awaitable[T] | T) -> Steps[T]:
    """Awaits what a function of the application has returned, if that function is async."""
    result: T = (yield returned) if inspect.isawaitable(returned) else returned
    return result


def warn_of_outage(error: UnavailableError) -> None:
    warn(f"waiting for the cluster: {error}")


def show_result_type(method: Callable[..., object]) -> None:
    """Has `help` show what a method returns, and not the steps of the call that it wraps."""
    signature = inspect.signature(method)
    result = get_args(signature.return_annotation)[-1]
    method.__dict__["__signature__"] = signature.replace(return_annotation=result)


def backoff(seconds_max: float) -> Iterator[float]:
    seconds = 0.005
    while True:
        yield random.uniform(0, seconds)
        seconds = min(2 * seconds, seconds_max)


def warn(message: str) -> None:
    warnings.warn(message, QuipuWarning, stacklevel=2)


def _integer(digits: str) -> int | Decimal:
    """Python refuses to parse an `int` of thousands of digits, which would block a whole page."""
    try:
        return int(digits)
    except ValueError:
        return Decimal(digits)


def _parse(url: str, response: Response | NoResponse) -> tuple[bool, dict[str, Any]]:
    """Returns whether the call succeeded, and its answer or problem."""
    if isinstance(response, NoResponse):
        return False, {
            "code": "UNREACHABLE",
            "detail": f"{url}: {str(response.error) or 'no answer in time'}",
            "outcome": "unknown" if response.was_sent else "definite",
            "retriable": response.retriable,
        }
    try:
        answer = {} if response.status == 204 else json.loads(response.body, parse_int=_integer)
    except ValueError:
        answer = None
    if isinstance(answer, dict) and (response.status < 300 or "retriable" in answer):
        return response.status < 300, answer
    # A proxy has answered.
    return False, {
        "code": "BAD_ANSWER",
        "detail": f"{url}: status {response.status}: {response.body[:200]!r}",
        "outcome": "definite" if 300 <= response.status < 500 else "unknown",
        "retriable": response.status in (429, 502, 503, 504),
    }
