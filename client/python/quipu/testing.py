"""Tests an application: its commands without a cluster, and the rest on a node of its own."""

import asyncio
import inspect
import json
import os
import subprocess
import tempfile
import threading
from collections.abc import Callable, Mapping, Sequence
from datetime import UTC, datetime
from typing import Self
from urllib.parse import parse_qsl, unquote, urlsplit

from . import aio
from ._blocking import Client
from ._event_types import EventTypes
from ._json import is_record
from ._session import Request, Response
from ._types import Json, listed, text_or_bytes

__all__ = ["Node", "Scenario"]

START_SECONDS_MAX = 30.0
ATTRIBUTES = ("id", "source", "type", "subject", "time", "causationid", "correlationid")
# The events of each "TOPIC/KEY".
Histories = Mapping[str, Sequence[object]]


class Node:
    """A process of `quipud --dev` on free ports. Closing it deletes its data."""

    def __init__(self, program: str | None = None) -> None:
        """`program` is `$QUIPUD` by default, or else `quipud` on the `PATH`."""
        command = [program or os.environ.get("QUIPUD") or "quipud", "--dev"]
        command += [f"--{name}=127.0.0.1:0" for name in ("listen", "api-listen", "kafka-listen")]
        with tempfile.TemporaryFile("a+") as log:
            self._process = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=log)
            timer = threading.Timer(START_SECONDS_MAX, self._process.kill)
            timer.start()
            try:
                addresses = json.loads(next(self._process.stdout or iter(()), b""))
            except BaseException as error:
                self.close()
                log.seek(0)
                if isinstance(error, ValueError):
                    raise RuntimeError(f"quipud did not start: {log.read()[-2000:]}") from None
                raise
            finally:
                timer.cancel()
        self.url: str = addresses["http"]
        self.grpc: str = addresses["grpc"]
        self.kafka: str = addresses["kafka"]

    def close(self) -> None:
        with self._process:
            self._process.terminate()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


class Scenario:
    """Given, when, then. Build your repositories on `client` or `aio_client`, which need no node.

    Events pass through JSON, `types` and upcasts as with a cluster.
    """

    def __init__(self, types: EventTypes | None = None) -> None:
        answer = self._answer

        class Blocking(Client):
            def _send(self, request: Request) -> Response:
                return answer(request)

        class Asyncio(aio.Client):
            async def _send(self, request: Request) -> Response:
                return answer(request)

        self.client: Client = Blocking("http://scenario", types=types)
        self.aio_client: aio.Client = Asyncio("http://scenario", types=types)
        self._events: dict[str, list[Json]] = {}
        self._appended: dict[str, list[Json]] = {}

    def given(self, histories: Histories) -> Self:
        """Stores earlier events: `{"TOPIC/KEY": [EVENT, …]}`."""
        for name, events in histories.items():
            topic, key = _topic_and_key(name)
            self.client.append(topic, events, key=key)
        self._appended = {}
        return self

    def when(self, command: Callable[..., object], /, *args: object, **kwargs: object) -> Self:
        """Calls a command, which may be async. What it raises passes through."""
        self._appended = {}
        if inspect.iscoroutine(result := command(*args, **kwargs)):
            asyncio.run(result)
        return self

    def then(self, histories: Histories) -> Self:
        """Asserts that the command has appended exactly these events, by their types and data."""
        __tracebackhide__ = True
        wanted = Scenario(self.client._types).given(histories)._events
        expected, appended = self._describe(wanted), self._describe(self._appended)
        if expected != appended:
            raise AssertionError(f"expected {expected}\nappended {appended}")
        return self

    def _describe(self, histories: dict[str, list[Json]]) -> dict[str, list[object]]:
        return {
            name: [
                it.data if is_record(it.data) else (it.type, it.data)
                for it in map(self.client._event, events)
            ]
            for name, events in histories.items()
        }

    def _answer(self, request: Request) -> Response:
        url, body = urlsplit(request.url), json.loads(request.body or "null")
        query = dict(parse_qsl(url.query, keep_blank_values=True))
        answer: Json
        match request.method, *map(unquote, url.path.split("/")[2:]):
            case "POST", "topics":
                answer = {}
            case "GET" | "PATCH", "topics", topic:
                answer = {"id": topic, "partitions": 1, "replicas": 1, "settings": {}}
            case "GET", "topics", topic, "keys", key, "events":
                events = self._events.get(_name(topic, query | {"key": key}), [])
                later = events[int(query["after"]) :]
                answer = {"events": later, "version": len(events), "more": False}
            case "POST", "topics", topic, "keys", key, "events":
                version = json.loads(request.headers.get("If-Match", "null"))
                part = {"topic": topic, "key": key, "events": body, "expected_version": version}
                answer = self._append([query | part])
                answer = answer.get("parts", [answer])[0]
            case "POST", "append" if all(it["key_base64"] is not None for it in body["parts"]):
                answer = self._append(body["parts"])
            case _:
                raise NotImplementedError(f"a scenario only loads and appends by key: {url.path}")
        return Response(answer.get("status", 200), json.dumps(answer).encode())

    def _append(self, parts: list[Json]) -> Json:
        for part in parts:
            name, expected = _name(part["topic"], part), part["expected_version"]
            version = len(self._events.get(name, ()))
            if expected is not None and int(expected) != version:
                problem = {"status": 412, "code": "KEY_VERSION_CONFLICT", "version": version}
                detail = f"{name} has the version {version}"
                return problem | {"detail": detail, "outcome": "definite", "retriable": False}
        return {"parts": list(map(self._store, parts))}

    def _store(self, part: Json) -> Json:
        name, placed = _name(part["topic"], part), []
        for new in part["events"]:
            events = self._events.setdefault(name, [])
            event = {it: new.get(it) for it in (*ATTRIBUTES, "data", "data_base64")}
            event["tags"] = listed(new.get("tags") or ())
            headers = {f"ce_{it}": str(value) for it, value in new.items() if it not in event}
            event["time"] = event["time"] or datetime.now(UTC).isoformat()
            event |= {"topic": part["topic"], "key": _topic_and_key(name)[1], "headers": headers}
            event |= {"partition": 0, "offset": len(events), "version": len(events) + 1}
            events.append(event)
            placed.append(event | {"duplicate": False})
            if event["type"] != "quipu.snapshot":
                self._appended.setdefault(name, []).append(event)
        return {"events": placed, "version": len(self._events.get(name, ()))}


def _name(topic: str, keyed: Json) -> str:
    key = text_or_bytes(keyed, "key")
    return f"{topic}/{key if isinstance(key, str) else key.decode(errors='backslashreplace')}"


def _topic_and_key(name: str) -> tuple[str, str]:
    topic, slash, key = name.partition("/")
    if not slash:
        raise ValueError(f"{name!r} is not TOPIC/KEY")
    return topic, key
