"""A client of Quipu, the event store. `quipu.aio` has the same for asyncio.

`_calls`, `_group` and `_repository` hold the logic once, as generators that yield requests.
`_session` adds retries and failover, and `_urllib3` and `_aiohttp` do the I/O.
`aio` has the public classes, and `_blocking` is generated from it.
`_handlers`, `_progress` and `_dead_letters` run `process` for both, on asyncio.
"""

from ._blocking import Client, Consumer, Repository
from ._calls import Part
from ._errors import (
    AccessError,
    ConflictError,
    DuplicateIdError,
    NotFoundError,
    PermanentError,
    QuipuError,
    QuipuWarning,
    UnavailableError,
)
from ._types import Ancestor, Appended, Event, KeyEvents, NewEvent, Page, Placed, State, Topic

__all__ = [
    "AccessError",
    "Ancestor",
    "Appended",
    "Client",
    "ConflictError",
    "Consumer",
    "DuplicateIdError",
    "Event",
    "KeyEvents",
    "NewEvent",
    "NotFoundError",
    "Page",
    "Part",
    "PermanentError",
    "Placed",
    "QuipuError",
    "QuipuWarning",
    "Repository",
    "State",
    "Topic",
    "UnavailableError",
]
