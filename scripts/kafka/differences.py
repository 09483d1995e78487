"""The differences from Kafka that stay. docs/kafka.md gives the reason for each."""

from __future__ import annotations

import re
from dataclasses import dataclass
from pathlib import Path

PAGE = Path(__file__).resolve().parents[2] / "docs" / "kafka.md"


@dataclass(frozen=True)
class Difference:
    #: Words of docs/kafka.md that state it.
    words: str
    #: Matches lines of the form `scenario: request label: field: Kafka value, Quipu value`.
    pattern: str

    def explains(self, line: str) -> bool:
        return re.search(self.pattern, line) is not None

    def is_documented(self) -> bool:
        return self.words in PAGE.read_text()


DIFFERENCES: list[Difference] = []
