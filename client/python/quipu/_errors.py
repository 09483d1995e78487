"""The exceptions, which are made from the API's problems (RFC 9457)."""

from typing import Any


class QuipuError(Exception):
    """A call failed. The client has already retried where that could help."""

    def __init__(self, problem: dict[str, Any]) -> None:
        super().__init__(problem)
        self.problem = problem
        self.code: str = problem["code"]
        """A code of docs/errors.md, `NOT_FOUND`, `UNREACHABLE`, `BAD_ANSWER` or `DUPLICATE_ID`."""
        self.may_have_happened: bool = problem["outcome"] == "unknown"

    def __str__(self) -> str:
        outcome = " (it may have happened)" if self.may_have_happened else ""
        return f"{self.code}: {self.problem['detail']}{outcome}"


class ConflictError(QuipuError):
    """The key did not have the expected version. Nothing was appended."""

    @property
    def version(self) -> int:
        """The key's actual version."""
        return int(self.problem["version"])

    @property
    def key(self) -> str:
        return str(self.problem.get("key", ""))


class TagConflictError(QuipuError):
    """An event matches the condition of an append. Nothing was appended."""


class DuplicateIdError(QuipuError):
    """A repository's command is no repeat, but `ids=unique` leaves some of its events out.

    `may_have_happened` says whether the others were appended.
    """


class NotFoundError(QuipuError):
    """There is no such topic, key, event or group."""


class AccessError(QuipuError):
    """The login failed, or lacks a permission."""


class UnavailableError(QuipuError):
    """No node could complete the call in time. It may succeed later."""


class PermanentError(Exception):
    """A handler of `process` raises this if no further attempt can succeed."""


class ShapeError(ValueError):
    """An event's data does not fit the class that the client's `types` have for it."""


class QuipuWarning(UserWarning):
    """A result leaves something out, such as events that a filter could not read."""


def client_problem(code: str, detail: str, outcome: str = "definite") -> dict[str, Any]:
    """A problem that the client has found itself."""
    return {"code": code, "detail": detail, "outcome": outcome, "retriable": False}


def error_of(problem: dict[str, Any]) -> QuipuError:
    if problem["code"] == "TAG_CONFLICT":
        return TagConflictError(problem)
    by_status = {401: AccessError, 403: AccessError, 404: NotFoundError, 412: ConflictError}
    other = UnavailableError if problem["retriable"] else QuipuError
    return by_status.get(problem.get("status", 0), other)(problem)
