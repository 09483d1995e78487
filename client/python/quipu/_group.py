"""A member of a consumer group, without I/O. It commits an event only AFTER it was handled."""

import time
import uuid
from collections import deque
from typing import Any

from ._calls import LONG_POLL_SECONDS, Moment, position, segment
from ._errors import QuipuError
from ._session import Session, Steps, outlasting, warn
from ._types import Event, event_of

SESSION_ENDED = (
    "UNKNOWN_GROUP",
    "UNKNOWN_MEMBER",
    "GROUP_MEMBER_FENCED",
    "PARTITION_NOT_OWNED",
    # The topic was restored or created again since the member read these offsets.
    "OFFSET_BEYOND_END",
)


class Member[C: Session]:
    def __init__(
        self,
        client: C,
        topic: str,
        *,
        group: str,
        where: str | None = None,
        start: Moment = "earliest",
        name: str | None = None,
        session_timeout: float = 30.0,
    ) -> None:
        """`start` applies to a new group. One event may take half of `session_timeout`.

        After a crash, a process with the same `name` gets the partitions back at once.
        """
        self._client = client
        self._group_name = group
        self._group = f"/v1/groups/{segment(group)}"
        self._member = f"{self._group}/members/{segment(name or str(uuid.uuid4()))}"
        self._poll = {
            "topic": topic,
            "where": where,
            "from": position(start),
            "wait_ms": round(LONG_POLL_SECONDS * 1000),
            "session_timeout_ms": round(session_timeout * 1000),
        }
        self._page_seconds = min(session_timeout / 3, LONG_POLL_SECONDS)
        self._page_deadline = 0.0
        self._unhandled: deque[Event] = deque()
        self._current: Event | None = None
        self._page_commit: dict[str, Any] = {"offsets": []}

    def current_commit(self) -> dict[str, Any]:
        """For `append_atomic`: commits the event that is being handled."""
        if (event := self._current) is None:
            raise ValueError("the consumer has no current event")
        offset = {"topic": event.topic, "partition": event.partition, "offset": event.offset + 1}
        return {"group": self._group_name, "commit": self._page_commit | {"offsets": [offset]}}

    def _next(self) -> Steps[Event]:
        self._current = None
        # Only a poll keeps the session alive, so a slow handler gets the rest of its page again.
        while not self._unhandled or time.monotonic() >= self._page_deadline:
            # The first poll fails like any call, since the URL may be wrong.
            yield from outlasting(self._next_page) if self._page_deadline else self._next_page()
        self._current = self._unhandled.popleft()
        return self._client._types._decode(self._current)

    def _next_page(self) -> Steps[None]:
        yield from self._commit()
        path = f"{self._member}/poll"
        answer = yield from self._client._call(
            "POST", path, body=self._poll, wait=LONG_POLL_SECONDS
        )
        self._unhandled = deque(map(event_of, answer["events"]))
        self._page_commit = answer["commit"]
        self._page_deadline = time.monotonic() + self._page_seconds

    def _leave(self, handler_failed: bool) -> Steps[None]:
        if handler_failed and self._current:
            self._unhandled.appendleft(self._current)
        yield from self._commit()
        yield from self._client._call("DELETE", self._member)

    def _commit(self) -> Steps[None]:
        first_unhandled = {event.partition: event.offset for event in reversed(self._unhandled)}
        commit = self._page_commit
        for end in commit["offsets"]:
            end["offset"] = first_unhandled.get(end["partition"], end["offset"])
        self._unhandled.clear()
        yield from self._commit_offsets(commit, commit["offsets"])
        commit["offsets"] = []

    def _commit_offsets(self, committer: dict[str, Any], offsets: list[Any]) -> Steps[None]:
        """It is no error if the session has ended, or the group is ahead."""
        try:
            if offsets:
                body = committer | {"offsets": offsets}
                yield from self._client._call("POST", f"{self._group}/commit", body=body)
        except QuipuError as error:
            plain = [
                {name: it[name] for name in ("topic", "partition", "offset")} for it in offsets
            ]
            if error.code in SESSION_ENDED:
                warn(f"events will be delivered again, since the session ended: {error}")
            # A full coordinator has no room for metadata.
            elif error.code == "GROUP_FULL" and any("metadata" in it for it in offsets):
                yield from self._commit_offsets(committer, plain)
            elif error.code != "OFFSET_REGRESSION":
                raise
            # A poll or an atomic append is ahead in some partition, which must not hold up others.
            elif len(offsets) > 1:
                for offset in offsets:
                    yield from self._commit_offsets(committer, [offset])
