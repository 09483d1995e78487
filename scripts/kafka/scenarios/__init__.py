"""The requests that both brokers get. Each module covers one family of requests."""

from collections.abc import Callable

from session import Session

from . import admin, groups, records, topics

SCENARIOS: list[Callable[[Session], None]] = [
    *topics.SCENARIOS,
    *records.SCENARIOS,
    *groups.SCENARIOS,
    *admin.SCENARIOS,
]
