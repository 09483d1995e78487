"""The differences from Kafka that stay. The docs give the reason for each."""

import re
from dataclasses import dataclass
from pathlib import Path

DOCS = Path(__file__).resolve().parents[2] / "docs"
PAGES = [DOCS / "kafka.md", DOCS / "settings.md"]


@dataclass(frozen=True)
class Difference:
    #: Words of one of `PAGES` that state it.
    words: str
    #: Matches lines of the form `scenario: request label: field: Kafka value, Quipu value`.
    pattern: str

    def explains(self, line: str) -> bool:
        return re.search(self.pattern, line) is not None

    def is_documented(self) -> bool:
        return any(self.words in page.read_text() for page in PAGES)


DIFFERENCES = [
    Difference(
        "have no limit by default",
        r'\[(retention.ms|message.timestamp.after.max.ms)\].Value: .* "(-1|9223372036854775807)"$'
        "|Produce a time in microseconds: ",
    ),
    Difference("`max.message.bytes` is 5 MiB", r'Value: Kafka "1048588", Quipu "5242880"'),
    Difference(
        "The source of an unset `min.insync.replicas`",
        r"\[min.insync.replicas\].ConfigSource: Kafka 3, Quipu 5",
    ),
    Difference("Values take units", r"CreateTopics retention.ms=(1d|None) .* Kafka 40, Quipu 0"),
    Difference(
        "Batches that can't be decompressed",
        r"Produce (a gap in offsets|bytes that are no gzip): .*ErrorCode: Kafka -1, Quipu 87",
    ),
    Difference(
        "A transactional batch gets",
        r"Produce (a transactional batch|an unknown codec): .*"
        r"(ErrorCode: .*, Quipu (87|43)|LogStartOffset: .*)$",
    ),
    Difference(
        "Fields without a meaning may differ",
        r"Produce a retry: .*LogAppendTimeMs: .*Quipu -1",
    ),
    Difference("and not `GROUP_ID_NOT_FOUND`", r"an unknown group: .*Kafka 69, Quipu 25"),
    Difference("A group id has 1 to 255 bytes", r"OffsetCommit an empty group id: .*Quipu 24"),
    Difference("ConsumerGroupDescribe leaves it out", r'SubscribedTopicNames: .*"a b"'),
    Difference("A producer's last timestamp", r"DescribeProducers .*LastTimestamp: "),
]
