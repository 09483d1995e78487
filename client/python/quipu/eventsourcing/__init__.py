"""Stores the applications of the library `eventsourcing` in Quipu (docs/eventsourcing.md).

Set `PERSISTENCE_MODULE=quipu.eventsourcing`. Each recorder has a topic with `tags=indexed`.
`_log` turns such a topic into the library's positions and errors, `_aggregates` records
aggregates and tracking, and `_dcb` the events of dynamic consistency boundaries.
"""

from ._aggregates import (
    QuipuAggregateRecorder,
    QuipuApplicationRecorder,
    QuipuProcessRecorder,
    QuipuTrackingRecorder,
)
from ._dcb import QuipuDCBRecorder
from ._factory import QuipuFactory

__all__ = [
    "QuipuAggregateRecorder",
    "QuipuApplicationRecorder",
    "QuipuDCBRecorder",
    "QuipuFactory",
    "QuipuProcessRecorder",
    "QuipuTrackingRecorder",
]
