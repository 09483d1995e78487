"""Judges what the application's own functions return, and describes what they raise."""

import asyncio
import concurrent.futures
import inspect
import os
import traceback

# A message is cut at this length, so that a dead letter has room for the stack.
MESSAGE_CHARACTERS_MAX = 1000
CAUSES_MAX = 4
# The frames in these folders only lead to a handler.
CALLERS = tuple(
    os.path.dirname(file) + os.sep
    for file in (__file__, asyncio.__file__, concurrent.futures.__file__)
)


def refuse_unrun(name: str, result: object) -> None:
    """Raises `TypeError` for a result that does its work only when it is awaited or iterated."""
    is_lazy = inspect.isgenerator(result) or inspect.isasyncgen(result) or isinstance(result, map)
    if is_lazy or (inspect.isawaitable(result) and not asyncio.isfuture(result)):
        if inspect.iscoroutine(result):
            result.close()
        raise TypeError(f"{name} returned {result!r}, which was never run")


def with_stack(error: BaseException) -> str:
    """The error and its causes. The innermost frame comes first, since a long text is cut."""
    lines: list[str] = []
    cause: BaseException | None = error
    for number in range(1 + CAUSES_MAX):
        if cause is None:
            break
        lines.append(("caused by " if number else "") + _message(cause))
        for frame, line in reversed(list(traceback.walk_tb(cause.__traceback__))):
            if not (code := frame.f_code).co_filename.startswith(CALLERS):
                lines.append(f"    at {code.co_qualname} ({code.co_filename}:{line})")
        cause = cause.__cause__ if cause.__suppress_context__ else cause.__context__
    return "\n".join(lines)


def _message(error: BaseException) -> str:
    try:
        return f"{type(error).__name__}: {error}"[:MESSAGE_CHARACTERS_MAX]
    except Exception:
        return type(error).__name__
