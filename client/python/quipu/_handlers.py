"""Handles the events of different keys concurrently, with retries and dead letters.

A poll rereads from the commits and releases partitions at once. So a member reads ahead by a cursor
of its own, polls only to keep its session, and ends its work BEFORE a poll that may release.
"""

import asyncio
import random
import time
from collections import deque
from collections.abc import Awaitable, Callable
from contextlib import suppress
from copy import deepcopy
from inspect import isawaitable
from typing import Literal, Protocol, Required, TypedDict

from ._calls import Moment, segment
from ._dead_letters import DeadLetters, Json, Run, Sequence, origin_of, sequence_of
from ._errors import PermanentError, QuipuError
from ._group import SESSION_ENDED, Member
from ._session import Session, warn
from ._types import Event, event_of

# How often a member commits, polls, and looks for dead letters to handle.
TICK_SECONDS = 1.0
BACKOFF_SECONDS_MAX = 60.0
# Reading pauses at this many unfinished events, or characters of their data.
UNFINISHED_MAX = 20_000
UNFINISHED_CHARACTERS_MAX = 64 << 20
# A key that is working through its dead letters stores new events behind them from this count on.
QUEUED_BEHIND_LETTERS_MAX = 100


class Stop(Protocol):
    """An `Event` of `threading` or `asyncio`."""

    def is_set(self) -> bool: ...


class ProcessOptions(TypedDict, total=False):
    group: Required[str]
    at_once: int
    attempts: int
    backoff: float
    after_failure: Literal["wait", "continue"]
    stop: Stop
    where: str | None
    start: Moment
    name: str | None
    session_timeout: float


class HaltedError(Exception):
    """The member starts no more handlers for its partitions."""


class Processor(Member[Session]):
    def __init__(
        self,
        client: Session,
        run: Run,
        topic: str,
        handle: Callable[[Event], Awaitable[object]],
        *,
        group: str,
        at_once: int = 16,
        attempts: int = 5,
        backoff: float = 0.5,
        after_failure: str = "wait",
        stop: Stop | None = None,
        where: str | None = None,
        start: Moment = "earliest",
        name: str | None = None,
        session_timeout: float = 30.0,
    ) -> None:
        if at_once < 1 or attempts < 1 or after_failure not in ("wait", "continue"):
            raise ValueError("at_once and attempts start at 1; after_failure is wait or continue")
        super().__init__(
            client, topic, group=group, where=where, start=start, name=name,
            session_timeout=session_timeout,
        )  # fmt: skip
        self._run, self._topic, self._handle = run, topic, handle
        self._attempts, self._backoff, self._in_order = attempts, backoff, after_failure == "wait"
        self._stop = stop or asyncio.Event()
        self._tick_seconds = min(TICK_SECONDS, session_timeout / 3)
        self._permits = asyncio.Semaphore(at_once)
        self._letters = DeadLetters(client, run, group, topic)
        self._halted = asyncio.Event()
        self._failure: BaseException | None = None
        # The topic was restored or created again since the positions were read.
        self._is_replaced = False
        # The next offset to read, and the sizes of the unfinished events before it.
        self._positions: dict[int, int] = {}
        self._unfinished: dict[tuple[int, int], int] = {}
        self._committed: dict[int, int] = {}
        self._queues: dict[Sequence, deque[Json]] = {}
        self._tasks: set[asyncio.Task[None]] = set()

    async def run(self) -> None:
        await self._letters.create()
        try:
            while not self._stop.is_set():
                await self._serve_assignment()
        finally:
            await self._call("DELETE", self._member)

    async def _serve_assignment(self) -> None:
        """Works until the assignment may change."""
        self._letters.described, self._is_replaced = await self._letters.describe(), False
        committer = await self._heartbeat()
        group = await self._describe()
        # Only an unchanged generation shows that these partitions are those of `committer`.
        if await self._heartbeat() != committer:
            return
        members = members_of(group)
        self._committed = {
            it["partition"]: it["committed_offset"]
            for it in group["partitions"]
            if (it["topic"], it["member_id"]) == (self._topic, committer["member_id"])
            and it["committed_offset"] is not None
        }
        self._positions, self._unfinished = dict(self._committed), {}
        self._halted.clear()
        # The earlier owner of a partition may have written dead letters.
        await self._letters.refresh()
        reader = self._spawn(self._read())
        try:
            while not self._stop.is_set():
                for sequence in list(self._letters.by_sequence):
                    is_due = self._letters.next_due(sequence, self._in_order) is not None
                    if is_due and sequence[0] in self._positions:
                        self._queue_of(sequence)
                await self._tick()
                if self._failure or self._is_replaced:
                    break
                if members_of(await self._describe()) != members:
                    break
                await self._commit_finished(committer)
                if await self._heartbeat() != committer:
                    break
                await self._letters.refresh()
        finally:
            self._halted.set()
            reader.cancel()
            await asyncio.wait([reader, *self._tasks])
            if not self._is_replaced:
                await self._commit_finished(committer)
        if self._failure:
            raise self._failure

    async def _tick(self) -> None:
        end = time.monotonic() + self._tick_seconds
        while time.monotonic() < end and not (self._stop.is_set() or self._failure):
            await asyncio.sleep(0.05)

    async def _read(self) -> None:
        if not self._positions:
            return
        path = f"/v1/topics/{segment(self._topic)}/events"
        query = {"partitions": ",".join(map(str, self._positions)), "where": self._poll["where"]}
        # A cursor is the topic's number, and each partition with its offset.
        latest = await self._call("GET", path, query | {"from": "latest", "limit": 1})
        cursor = topic_number = latest["cursor"].split("_")[0]
        described = self._letters.described
        if described and described.id != (await self._letters.describe()).id:
            self._is_replaced = True
            return
        cursor += "".join(f"_{number}.{offset}" for number, offset in self._positions.items())
        while True:
            sizes = self._unfinished.values()
            if len(sizes) >= UNFINISHED_MAX or sum(sizes) >= UNFINISHED_CHARACTERS_MAX:
                await asyncio.sleep(0.02)
                continue
            page = await self._call("GET", path, query | {"cursor": cursor, "wait_ms": 1000})
            cursor = page["cursor"]
            if cursor.split("_")[0] != topic_number:
                self._is_replaced = True
                return
            for event in page["events"]:
                size = len(str(event.get("data", event.get("data_base64"))))
                self._unfinished[event["partition"], event["offset"]] = size
                self._queue_of(sequence_of(event)).append(event)
            pairs = (pair.split(".") for pair in cursor.split("_")[1:])
            self._positions = {int(number): int(offset) for number, offset in pairs}

    def _queue_of(self, sequence: Sequence) -> deque[Json]:
        """Each sequence with a queue has one task, which ends when nothing is left to do."""
        if sequence not in self._queues:
            self._queues[sequence] = deque()
            self._spawn(self._work(sequence))
        return self._queues[sequence]

    async def _work(self, sequence: Sequence) -> None:
        try:
            with suppress(HaltedError):
                while not self._halted.is_set() and await self._step(sequence):
                    pass
        finally:
            del self._queues[sequence]

    async def _step(self, sequence: Sequence) -> bool:
        queue, letters = self._queues[sequence], self._letters
        due = letters.next_due(sequence, self._in_order)
        waits = self._in_order and bool(queue) and letters.has_before(sequence, queue[0]["offset"])
        finished = []
        if queue and letters.has(sequence, queue[0]):
            # An event comes again after a crash, although it is a dead letter already.
            finished = [queue.popleft()]
        elif due is not None and not (waits and len(queue) >= QUEUED_BEHIND_LETTERS_MAX):
            letter = await self._letters.get(sequence, due)
            if letter and await self._attempt(letter["event"], letter["attempts"]):
                await self._letters.remove(letter["event"])
        elif waits:
            while queue and not letters.has(sequence, queue[0]):
                finished.append(queue.popleft())
            await letters.put([letters.identified(it) for it in finished], "waiting", 0, "")
        elif queue:
            finished = [queue.popleft()]
            await self._attempt(letters.identified(finished[0]), 0)
        else:
            return False
        for event in finished:
            del self._unfinished[event["partition"], event["offset"]]
        return True

    async def _attempt(self, event: Json, earlier_attempts: int) -> bool:
        """Returns whether the handler has succeeded. If not, the event is a dead letter."""
        attempts, pause = 0, self._backoff
        while True:
            async with self._permits:
                if self._halted.is_set():
                    raise HaltedError
                try:
                    # A copy, since the handler may change its data.
                    result: object = self._handle(event_of(deepcopy(event)))
                    if isawaitable(result):
                        await result
                    return True
                except Exception as error:
                    text = f"{type(error).__name__}: {error}"
                    attempts += 1
                    if attempts >= self._attempts or isinstance(error, PermanentError):
                        break
            with suppress(TimeoutError):
                await asyncio.wait_for(self._halted.wait(), pause * random.uniform(0.75, 1))
            pause = min(2 * pause, max(self._backoff, BACKOFF_SECONDS_MAX))
        await self._letters.put([event], "failed", earlier_attempts + attempts, text)
        warn(f"{origin_of(event)} is a dead letter: {text}")
        return False

    async def _commit_finished(self, committer: Json) -> None:
        ends = dict(self._positions)
        for partition, offset in self._unfinished:
            ends[partition] = min(ends[partition], offset)
        moved = [(number, end) for number, end in ends.items() if end > self._committed[number]]
        offsets = [{"topic": self._topic, "partition": at, "offset": end} for at, end in moved]
        # A poll commits past what a filter leaves out, so each of these may be behind by itself.
        for some in [[it] for it in offsets] if self._poll["where"] else [offsets]:
            try:
                await self._call(
                    "POST", f"{self._group}/commit", body=committer | {"offsets": some}
                )
            except QuipuError as error:
                if error.code in SESSION_ENDED:
                    warn(f"events will be delivered again, since the session ended: {error}")
                elif error.code != "OFFSET_REGRESSION":
                    raise
        self._committed.update(moved)

    async def _heartbeat(self) -> Json:
        body = self._poll | {"limit": 1, "wait_ms": 0}
        commit = (await self._call("POST", f"{self._member}/poll", body=body))["commit"]
        return {"member_id": commit["member_id"], "generation": commit["generation"]}

    async def _describe(self) -> Json:
        try:
            return await self._call("GET", self._group)
        except QuipuError as error:
            if error.code != "UNKNOWN_GROUP":
                raise
            return {"members": [], "partitions": []}

    async def _call(
        self, method: str, path: str, query: Json | None = None, body: object = None
    ) -> Json:
        wait = (query or {}).get("wait_ms", 0) / 1000
        answer: Json = await self._run(self._client._call(method, path, query, body, wait=wait))
        return answer

    def _spawn(self, work: Awaitable[None]) -> "asyncio.Task[None]":
        def note_end(task: "asyncio.Task[None]") -> None:
            self._tasks.remove(task)
            if not task.cancelled():
                self._failure = self._failure or task.exception()

        task = asyncio.ensure_future(work)
        self._tasks.add(task)
        task.add_done_callback(note_end)
        return task


def members_of(group: Json) -> tuple[list[str], int]:
    """A partition is revoked only when these change."""
    return [member["id"] for member in group["members"]], len(group["partitions"])
