"""Tokens that a client renews: after half of their time, and when a node has refused one.

A renewal runs beside the calls, which keep the old token until it ends.
"""

import json
import os
import time
from base64 import b64encode, urlsafe_b64decode
from collections.abc import Callable
from concurrent.futures import Future
from ssl import SSLContext
from threading import Lock, Thread
from urllib.parse import quote_plus, urlsplit

import urllib3

from ._errors import AccessError, error_of

PAUSE_SECONDS_MIN = 1.0
# The time for which a token is used whose end the client can't read.
UNKNOWN_SECONDS = 120.0
FETCH_SECONDS = 20.0


def client_credentials(
    token_url: str,
    client_id: str,
    client_secret: str,
    *,
    scope: str | None = None,
    ssl: SSLContext | None = None,
) -> Callable[[], str]:
    """A client's `token` that asks an OAuth issuer, as a service does."""
    url = urlsplit(token_url)
    if url.scheme != "https" and url.hostname not in ("localhost", "127.0.0.1", "::1"):
        raise ValueError("an issuer's URL needs https")
    login = b64encode(f"{quote_plus(client_id)}:{quote_plus(client_secret)}".encode()).decode()
    form = {"grant_type": "client_credentials"} | ({"scope": scope} if scope else {})

    def fetch() -> str:
        with urllib3.PoolManager(ssl_context=ssl, retries=False, timeout=FETCH_SECONDS) as pool:
            headers = {"Authorization": f"Basic {login}"}
            response = pool.request_encode_body(
                "POST", token_url, form, headers, encode_multipart=False
            )
        if response.status == 200:
            return str(response.json()["access_token"])
        said = f"{token_url} answers {response.status}: {response.data[:300].decode('latin-1')}"
        if response.status >= 500 or response.status == 429:
            raise ConnectionError(said)
        raise error_of(problem_of(said) | {"status": 401, "retriable": False})

    return fetch


def problem_of(error: object) -> dict[str, object]:
    """Why a call has no token. It is retried, unless the issuer has refused."""
    if isinstance(error, AccessError):
        return error.problem
    detail = f"can't get a token: {error}"
    return {"code": "UNAUTHENTICATED", "detail": detail, "outcome": "definite", "retriable": True}


class RenewedToken:
    """Calls `fetch` on a thread of its own, one call at a time."""

    def __init__(self, fetch: Callable[[], str]) -> None:
        self._fetch = fetch
        self._lock = Lock()
        self._token, self._ends_at = "", 0.0
        self._is_refused = self._follows_refusal = False
        self._fetched: Future[str] = Future()
        # When the next fetch may begin; infinite while one runs in the process `_pid`.
        self._fetch_at, self._pid = 0.0, 0

    def current(self) -> str | Future[str]:
        """A token that has not ended, or else the fetch to wait for."""
        with self._lock:
            if self._fetch_at <= time.monotonic() or self._pid != os.getpid():
                self._fetched, self._fetch_at, self._pid = Future(), float("inf"), os.getpid()
                Thread(target=self._renew, args=[self._fetched], daemon=True).start()
            return self._token if time.monotonic() < self._ends_at else self._fetched

    def on_refused(self, used: str) -> bool:
        """Notes that a node has refused `used`. Returns whether another token is worth a retry."""
        with self._lock:
            if used != self._token:
                return True
            if not (self._follows_refusal or self._is_refused):
                self._is_refused, self._ends_at = True, 0.0
                if self._fetched.done():
                    self._fetch_at = 0.0
            return not self._follows_refusal

    def _renew(self, fetched: Future[str]) -> None:
        try:
            token = self._fetch().strip().lstrip("\ufeff")
            if not (token and token.isascii() and token.isprintable()):
                raise ValueError("a token is one line of ASCII")
        except Exception as error:
            with self._lock:
                self._fetch_at = time.monotonic() + PAUSE_SECONDS_MIN
                fetched.set_exception(error)
            return
        with self._lock:
            seconds, now = seconds_left(token), time.monotonic()
            self._token, self._ends_at = token, now + seconds
            self._follows_refusal, self._is_refused = self._is_refused, False
            self._fetch_at = now + max(seconds / 2, PAUSE_SECONDS_MIN)
            fetched.set_result(token)


def seconds_left(token: str) -> float:
    """The time of a JSON Web Token. Its `iat` limits the error of a clock that is behind."""
    try:
        claims = json.loads(urlsafe_b64decode(token.split(".")[1]))
        return float(claims["exp"] - max(time.time(), claims.get("iat", 0)))
    except IndexError, KeyError, TypeError, ValueError:
        return UNKNOWN_SECONDS
