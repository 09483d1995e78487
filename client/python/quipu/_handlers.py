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

from ._callbacks import refuse_unrun, with_stack
from ._calls import Moment, segment
from ._dead_letters import DeadLetters, Json, Run, Sequence, origin_of, sequence_of
from ._errors import NotFoundError, PermanentError, QuipuError, UnavailableError
from ._group import SESSION_ENDED, Member
from ._progress import Progress
from ._session import Session, warn, warn_of_outage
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
        # The member's partitions, and its id and generation when it got them.
        self._progress: dict[int, Progress] = {}
        self._committer: Json = {}
        self._queues: dict[Sequence, deque[Json]] = {}
        self._tasks: set[asyncio.Task[None]] = set()

    async def run(self) -> None:
        await self._letters.create()
        try:
            while not self._stop.is_set():
                try:
                    await self._serve_assignment()
                except UnavailableError as error:
                    warn_of_outage(error)
                    self._failure = None
                    await self._tick()
        finally:
            # Without this call, the session times out.
            with suppress(UnavailableError):
                await self._call("DELETE", self._member)

    async def _serve_assignment(self) -> None:
        """Works until the assignment may change, or the cluster is unavailable."""
        described = await self._letters.describe()
        # An outage may have prevented the last assignment's commit, which is about one topic only.
        if self._letters.described and self._letters.described.id == described.id:
            await self._commit_finished()
        self._letters.described, self._is_replaced, self._progress = described, False, {}
        committer = await self._heartbeat()
        group, metadata = await self._describe(), await self._metadata()
        # Only an unchanged generation shows that these partitions are those of `committer`.
        if await self._heartbeat() != committer:
            return
        members = members_of(group)
        self._committer, topic_id = committer, described.id
        self._progress = {
            it["partition"]: Progress(
                topic_id, it["committed_offset"], metadata.get(it["partition"])
            )
            for it in group["partitions"]
            if (it["topic"], it["member_id"]) == (self._topic, committer["member_id"])
            and it["committed_offset"] is not None
        }
        self._halted.clear()
        # The earlier owner of a partition may have written dead letters.
        await self._letters.refresh()
        reader = self._spawn(self._read())
        try:
            while not self._stop.is_set():
                for sequence in list(self._letters.by_sequence):
                    is_due = self._letters.next_due(sequence, self._in_order) is not None
                    if is_due and sequence[0] in self._progress:
                        self._queue_of(sequence)
                await self._tick()
                if self._failure or self._is_replaced or self._stop.is_set():
                    break
                await self._commit_finished()
                if members_of(await self._describe()) != members:
                    break
                if await self._heartbeat() != committer:
                    break
                await self._letters.refresh()
        finally:
            self._halted.set()
            reader.cancel()
            await asyncio.wait([reader, *self._tasks])
            if self._is_replaced:
                self._progress = {}
            try:
                await self._commit_finished()
            except UnavailableError as error:
                warn(f"the last handled events are not committed yet: {error}")
        if self._failure:
            raise self._failure

    async def _tick(self) -> None:
        end = time.monotonic() + self._tick_seconds
        while time.monotonic() < end and not (self._stop.is_set() or self._failure):
            await asyncio.sleep(0.05)

    async def _read(self) -> None:
        if not self._progress:
            return
        path = f"/v1/topics/{segment(self._topic)}/events"
        query = {"partitions": ",".join(map(str, self._progress)), "where": self._poll["where"]}
        # A cursor is the topic's number, and each partition with its offset.
        latest = await self._call("GET", path, query | {"from": "latest", "limit": 1})
        cursor = topic_number = latest["cursor"].split("_")[0]
        described = self._letters.described
        if described and described.id != (await self._letters.describe()).id:
            self._is_replaced = True
            return
        cursor += "".join(f"_{number}.{it.position}" for number, it in self._progress.items())
        while True:
            count = sum(len(it.unfinished) for it in self._progress.values())
            characters = sum(it.characters for it in self._progress.values())
            if count >= UNFINISHED_MAX or characters >= UNFINISHED_CHARACTERS_MAX:
                await asyncio.sleep(0.02)
                continue
            page = await self._call("GET", path, query | {"cursor": cursor, "wait_ms": 1000})
            cursor = page["cursor"]
            if cursor.split("_")[0] != topic_number:
                self._is_replaced = True
                return
            for event in page["events"]:
                size = len(str(event.get("data", event.get("data_base64"))))
                sequence = sequence_of(event)
                if self._progress[event["partition"]].add(event["offset"], sequence, size):
                    self._queue_of(sequence).append(event)
            for number, offset in (pair.split(".") for pair in cursor.split("_")[1:]):
                self._progress[int(number)].position = int(offset)

    def _queue_of(self, sequence: Sequence) -> deque[Json]:
        """Each sequence with a queue has one task, which ends when nothing is left to do."""
        if sequence not in self._queues:
            self._queues[sequence] = deque()
            self._spawn(self._work(sequence))
        return self._queues[sequence]

    async def _work(self, sequence: Sequence) -> None:
        try:
            while not self._halted.is_set() and await self._step(sequence):
                pass
        except HaltedError:
            pass
        except BaseException:
            # The sequence's later events must not overtake the one that is left unfinished.
            self._halted.set()
            raise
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
            self._progress[event["partition"]].finish(event["offset"])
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
                        result = await result
                except (Exception, asyncio.CancelledError) as error:
                    # Unless this task is cancelled, the handler has awaited one that is.
                    if (task := asyncio.current_task()) and task.cancelling():
                        raise
                    text = with_stack(error)
                    attempts += 1
                    if attempts >= self._attempts or isinstance(error, PermanentError):
                        break
                else:
                    # This ends `process`: it is the program's fault, and no event's.
                    refuse_unrun("the handler", result)
                    return True
            with suppress(TimeoutError):
                await asyncio.wait_for(self._halted.wait(), pause * random.uniform(0.75, 1))
            pause = min(2 * pause, max(self._backoff, BACKOFF_SECONDS_MAX))
        await self._letters.put([event], "failed", earlier_attempts + attempts, text)
        warn(f"{origin_of(event)} is a dead letter: {text}")
        return False

    async def _commit_finished(self) -> None:
        commits = {at: new for at, it in self._progress.items() if (new := it.uncommitted())}
        offsets = [
            {"topic": self._topic, "partition": at, "offset": offset}
            | ({"metadata": metadata} if metadata else {})
            for at, (offset, metadata) in commits.items()
        ]
        # A poll commits past what a filter leaves out, so each of these may be behind by itself.
        for some in [[it] for it in offsets] if self._poll["where"] or not offsets else [offsets]:
            await self._commit_offsets(some)
        for at, commit in commits.items():
            self._progress[at].committed = commit

    async def _commit_offsets(self, offsets: list[Json]) -> None:
        try:
            body = self._committer | {"offsets": offsets}
            await self._call("POST", f"{self._group}/commit", body=body)
        except QuipuError as error:
            plain = [
                {name: it[name] for name in ("topic", "partition", "offset")} for it in offsets
            ]
            if error.code in SESSION_ENDED:
                warn(f"events will be delivered again, since the session ended: {error}")
            # An older node knows no metadata, and a full coordinator has no room for it.
            elif error.code in ("INVALID_ARGUMENT", "GROUP_FULL") and plain != offsets:
                await self._commit_offsets(plain)
            elif error.code != "OFFSET_REGRESSION":
                raise

    async def _metadata(self) -> dict[int, str | None]:
        """Of each partition's last commit. An older node does not tell it."""
        try:
            offsets = (await self._call("GET", f"{self._group}/offsets"))["offsets"]
        except NotFoundError:
            return {}
        return {it["partition"]: it.get("metadata") for it in offsets if it["topic"] == self._topic}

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
