"""A client of Quipu, the event store. `quipu.aio` has the same for asyncio.

`_calls`, `_sql`, `_group`, `_repository`, `_decision` and `_projection` hold the logic once, as
generators that yield requests.
`_session` adds retries and failover, and `_login` renews tokens.
`_urllib3` and `_aiohttp` do the I/O.
`aio` has the public classes, and `_blocking` is generated from it.
`_handlers`, `_progress` and `_dead_letters` run `process` for both, on asyncio.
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
    UnavailableError,
)
from ._event_types import EventTypes
from ._login import client_credentials
from ._snapshots import Snapshots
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
    "ConflictError",
    "Consumer",
    "Decision",
    "DuplicateIdError",
    "Event",
    "EventTypes",
    "HeldBack",
    "KeyEvents",
    "KeyVersion",
    "NewEvent",
    "NotFoundError",
    "Page",
    "Part",
    "PermanentError",
    "Placed",
    "Projection",
    "QuipuError",
    "QuipuWarning",
    "Repository",
    "ShapeError",
    "Snapshots",
    "State",
    "Topic",
    "UnavailableError",
    "caused_by",
    "client_credentials",
    "copy_of",
]
