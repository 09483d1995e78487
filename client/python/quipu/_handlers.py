"""Handles the events of different keys concurrently, with retries and dead letters.

A poll rereads from the commits and releases partitions at once. So a member reads ahead by a cursor
of its own, polls only to keep its session, and ends its work BEFORE a poll that may release.
"""

import asyncio
import random
import time
from collections import deque
from collections.abc import AsyncIterator, Awaitable, Callable
from contextlib import asynccontextmanager, suppress
from copy import deepcopy
from functools import partial
from inspect import isawaitable
from itertools import islice
from typing import Any, Literal, Protocol, Required, TypedDict

from ._callbacks import refuse_unrun, with_stack
from ._calls import Moment, describe_topic, segment
from ._dead_letters import DeadLetters, ReplacedError, Run, Sequence, sequence_of
from ._errors import NotFoundError, PermanentError, QuipuError, UnavailableError
from ._group import Member
from ._progress import Progress
from ._session import Session, warn, warn_of_outage
from ._types import Event, Json, Topic, caused_by

# How often a member commits, polls, and looks for dead letters to handle.
TICK_SECONDS = 1.0
BACKOFF_SECONDS_MAX = 60.0
# Reading pauses at this many unfinished events, or characters of their data.
UNFINISHED_MAX = 20_000
UNFINISHED_CHARACTERS_MAX = 64 << 20
# A step names so many of a key's unfinished events.
STEP_OFFSETS_MAX = 1000
# Limits the calls for dead letters, so that those for the session don't wait behind thousands.
LETTER_CALLS_AT_ONCE = 4
# An event is blamed for crashes only if it has run alone at least once.
CRASHES_MIN = 2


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


def cancel_count(task: asyncio.Task[Any] | None) -> int:
    return task.cancelling() if task else 0


class Processor(Member[Session]):
    # Whether cancelling `run` cancels the running handlers. A thread can only be awaited.
    cancels_handlers = False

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
        self._attempts, self._backoff = attempts, backoff
        self._stop = stop or asyncio.Event()
        self._tick_seconds = min(TICK_SECONDS, session_timeout / 3)
        self._at_once, self._permits = at_once, asyncio.Semaphore(at_once)
        self._permits_turn = asyncio.Lock()
        self._letters_of = partial(
            DeadLetters, client, run, group, in_order=after_failure == "wait"
        )
        self._letters: DeadLetters
        self._letter_calls = asyncio.Semaphore(LETTER_CALLS_AT_ONCE)
        self._halted = asyncio.Event()
        self._failure: BaseException | None = None
        # The member's partitions, and its id and generation when it got them.
        self._progress: dict[int, Progress] = {}
        self._committer: Json = {}
        self._queues: dict[Sequence, deque[Json]] = {}
        self._tasks: set[asyncio.Task[None]] = set()

    async def run(self) -> None:
        self._task = asyncio.current_task()
        self._cancel_count = cancel_count(self._task)
        # An outage ends only a member that has not started.
        self._letters = self._letters_of(await self._describe_topic())
        with suppress(ReplacedError):
            await self._letters.begin({})
        try:
            while not self._stop.is_set():
                try:
                    await self._serve_assignment()
                except (ReplacedError, NotFoundError) as error:
                    # A topic is deleted before it is restored or created again.
                    if isinstance(error, NotFoundError):
                        if error.code != "UNKNOWN_TOPIC":
                            raise
                        warn(f"the handler waits for its topic: {error}")
                    self._failure, self._progress = None, {}
                    await self._tick()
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
        described = await self._describe_topic()
        # An outage may have prevented the last assignment's commit, which is about one topic only.
        if self._letters.topic.id == described.id:
            await self._commit_finished()
        self._letters, self._progress = self._letters_of(described), {}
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
        await self._letters.begin(self._positions())
        await self._letters.find(self._positions(), due=False)
        reader = self._spawn(self._read())
        try:
            while not self._stop.is_set():
                for sequence in await self._letters.find(self._positions(), due=True):
                    self._queue_of(sequence)
                await self._tick()
                if self._failure or self._letters.is_replaced or self._stop.is_set():
                    break
                await self._commit_finished()
                if members_of(await self._describe()) != members:
                    break
                try:
                    if await self._heartbeat() != committer:
                        break
                except QuipuError as error:
                    # Retention may pass events that the member has read and not finished.
                    if error.code != "OFFSET_OUT_OF_RANGE":
                        raise
        except asyncio.CancelledError:
            self._pass_cancellation_on()
            raise
        finally:
            self._halted.set()
            reader.cancel()
            try:
                await asyncio.wait([reader, *self._tasks])
            except asyncio.CancelledError:
                self._pass_cancellation_on()
                await asyncio.wait([reader, *self._tasks])
                raise
            finally:
                await self._end_assignment()
        if self._failure:
            raise self._failure

    async def _end_assignment(self) -> None:
        if self._letters.is_replaced:
            self._progress = {}
        try:
            await self._commit_finished()
            if self._progress:
                await self._letters.end(self._positions())
        except UnavailableError as error:
            warn(f"the last handled events are not committed yet: {error}")

    def _is_cancelled(self) -> bool:
        """Asks the task of `run`, since a failed TaskGroup leaves a handler's task cancelling."""
        return self.cancels_handlers and cancel_count(self._task) > self._cancel_count

    def _pass_cancellation_on(self) -> None:
        if self.cancels_handlers:
            for task in self._tasks:
                task.cancel()

    def _positions(self) -> dict[int, int]:
        return {partition: it.position for partition, it in self._progress.items()}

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
        if self._letters.topic.id != (await self._describe_topic()).id:
            self._letters.is_replaced = True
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
                self._letters.is_replaced = True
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
        """Returns whether the sequence may have more to do."""
        queue, progress = self._queues[sequence], self._progress[sequence.partition]
        step: Json = {"action": "event" if queue else "wait", "stored": 0, "letter": None}
        if sequence in self._letters.held:
            async with self._letter_calls:
                if self._halted.is_set():
                    raise HaltedError
                events = list(islice(queue, STEP_OFFSETS_MAX))
                step = await self._letters.step(sequence, events, progress.position)
        finished = [queue.popleft() for _ in range(step["stored"])]
        if step["action"] == "event":
            finished = [queue.popleft()]
            await self._settle(finished[0], step["letter"] or {})
        elif step["action"] == "letter":
            await self._settle(step["letter"]["event"], step["letter"])
        for event in finished:
            progress.finish(event["offset"])
        return step["action"] != "wait" or bool(queue)

    async def _settle(self, event: Json, letter: Json) -> None:
        """Handles an event, and removes its `letter` if it has one. Or else it gets a letter."""
        place, origin = (event["partition"], event["offset"]), letter.get("origin")
        crashes = letter["crashes"] if letter else self._letters.crashes.get(place, 0)
        if crashes >= max(self._attempts, CRASHES_MIN):
            attempts, error = crashes, f"the member has crashed in {crashes} calls for it"
        else:
            attempts, error = await self._attempt(event, crashes, is_letter=bool(letter))
        if attempts:
            attempts += letter.get("attempts", 0)
            async with self._letter_calls:
                origin = await self._letters.fail(event, origin, attempts, error)
            if origin:
                warn(f"{origin} is a dead letter: {error}")
        elif origin:
            async with self._letter_calls:
                await self._letters.remove(event, origin)

    async def _attempt(self, event: Json, crashes: int, *, is_letter: bool) -> tuple[int, str]:
        """Returns the count of failures and the last error; 0 if the handler has succeeded."""
        attempts, pause = 0, self._backoff
        while True:
            async with self._turn(event, crashes, is_letter=is_letter):
                try:
                    # A copy, since the handler may change its data.
                    decoded = self._client._event(deepcopy(event))
                    with caused_by(decoded):
                        result: object = self._handle(decoded)
                        if isawaitable(result):
                            result = await result
                except (Exception, asyncio.CancelledError) as error:
                    # A CancelledError may also come from a task that the handler has awaited.
                    is_own = cancel_count(asyncio.current_task()) > 0
                    if self._is_cancelled() or (is_own and not isinstance(error, Exception)):
                        raise
                    attempts += 1
                    if attempts >= self._attempts or isinstance(error, PermanentError):
                        return attempts, with_stack(error)
                else:
                    # This ends `process`: it is the program's fault, and no event's.
                    refuse_unrun("the handler", result)
                    if self._is_cancelled():
                        # The handler has caught the cancellation, and may not have done its work.
                        raise asyncio.CancelledError
                    return 0, ""
            with suppress(TimeoutError):
                await asyncio.wait_for(self._halted.wait(), pause * random.uniform(0.75, 1))
            pause = min(2 * pause, max(self._backoff, BACKOFF_SECONDS_MAX))

    @asynccontextmanager
    async def _turn(self, event: Json, crashes: int, *, is_letter: bool) -> AsyncIterator[None]:
        """Admits one call, and marks it if it may crash the process.

        An event that was marked at a crash runs alone, so that the next one is known to be its own.
        """
        taken, is_marked = 0, False
        try:
            async with self._permits_turn:
                while taken < (self._at_once if crashes else 1):
                    taken += await self._permits.acquire()
            if self._halted.is_set():
                raise HaltedError
            is_marked = crashes > 0 or is_letter or event["partition"] in self._letters.stuck
            if is_marked:
                await self._letters.mark(event, crashes + 1)
            yield
            if is_marked:
                await self._letters.mark(event, 0)
        except BaseException:
            # A cancelled call is no crash.
            if is_marked and self._is_cancelled():
                await self._letters.mark(event, crashes)
            raise
        finally:
            for _ in range(taken):
                self._permits.release()

    async def _commit_finished(self) -> None:
        commits = {at: new for at, it in self._progress.items() if (new := it.uncommitted())}
        offsets = [
            {"topic": self._topic, "partition": at, "offset": offset}
            | ({"metadata": metadata} if metadata else {})
            for at, (offset, metadata) in commits.items()
        ]
        await self._run(self._commit_offsets(self._committer, offsets))
        for at, commit in commits.items():
            if commit[0] > self._progress[at].committed[0]:
                self._letters.stuck.discard(at)
            self._progress[at].committed = commit

    async def _metadata(self) -> dict[int, str | None]:
        """Of each partition's last commit."""
        try:
            offsets = (await self._call("GET", f"{self._group}/offsets"))["offsets"]
        except NotFoundError:
            return {}
        return {it["partition"]: it.get("metadata") for it in offsets if it["topic"] == self._topic}

    async def _heartbeat(self) -> Json:
        body = self._poll | {"limit": 1, "wait_ms": 0}
        commit = (await self._call("POST", f"{self._member}/poll", body=body))["commit"]
        return {"member_id": commit["member_id"], "generation": commit["generation"]}

    async def _describe_topic(self) -> Topic:
        topic: Topic = await self._run(describe_topic(self._client, self._topic))
        return topic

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

    def _spawn(self, work: Awaitable[None]) -> asyncio.Task[None]:
        def note_end(task: asyncio.Task[None]) -> None:
            self._tasks.remove(task)
            # asyncio logs an exception that nobody has asked for.
            if not task.cancelled() and (error := task.exception()):
                self._failure = self._failure or error

        task = asyncio.ensure_future(work)
        self._tasks.add(task)
        task.add_done_callback(note_end)
        return task


def members_of(group: Json) -> tuple[list[str], int]:
    """A partition is revoked only when these change."""
    return [member["id"] for member in group["members"]], len(group["partitions"])
