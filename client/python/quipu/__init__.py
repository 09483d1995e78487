"""A client of Quipu, the event store. `quipu.aio` has the same for asyncio.

`_calls`, `_sql`, `_tags`, `_group`, `_repository`, `_decision` and `_projection` hold the logic
once, as generators that yield requests.
`_session` adds retries and failover, and `_login` renews tokens.
`_urllib3` and `_aiohttp` do the I/O.
`aio` has the public classes, and `_blocking` is generated from it.
`_handlers`, `_progress` and `_dead_letters` run `process` for both, on asyncio.
`eventsourcing` has the recorders for the library of that name.
"""

from ._blocking import Client, Consumer, Decision, Projection, Repository
from ._calls import Part
from ._errors import (
    AccessError,
    ConflictError,
    DuplicateIdError,
    NotFoundError,
    PermanentError,
    QuipuError,
    QuipuWarning,
    ShapeError,
    TagConflictError,
    UnavailableError,
)
from ._event_types import EventTypes
from ._login import client_credentials
from ._snapshots import Snapshots
from ._tags import Condition, Matches, QueryItem
from ._types import (
    Ancestor,
    Appended,
    Event,
    HeldBack,
    KeyEvents,
    KeyVersion,
    NewEvent,
    Page,
    Placed,
    State,
    Topic,
    caused_by,
    copy_of,
)

__all__ = [
    "AccessError",
    "Ancestor",
    "Appended",
    "Client",
    "Condition",
    "ConflictError",
    "Consumer",
    "Decision",
    "DuplicateIdError",
    "Event",
    "EventTypes",
    "HeldBack",
    "KeyEvents",
    "KeyVersion",
    "Matches",
    "NewEvent",
    "NotFoundError",
    "Page",
    "Part",
    "PermanentError",
    "Placed",
    "Projection",
    "QueryItem",
    "QuipuError",
    "QuipuWarning",
    "Repository",
    "ShapeError",
    "Snapshots",
    "State",
    "TagConflictError",
    "Topic",
    "UnavailableError",
    "caused_by",
    "client_credentials",
    "copy_of",
]
