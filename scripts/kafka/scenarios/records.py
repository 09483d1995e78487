"""Appending, fetching, searching and deleting records."""

from batches import CONTROL, GZIP, TIME_MS, TRANSACTIONAL, Producer, batch, record
from messages import Message
from session import Session

from .setup import EARLIEST, LATEST, MAX_TIMESTAMP, TIMEOUT_MS, create, list_offsets, produce

PLAIN = batch(record(0), record(1, 10), max_time_ms=TIME_MS + 10)
# Quipu's epochs begin with the time at which the topic was created.
FUTURE_EPOCH = 2**31 - 1


def fetch(topic: str, topic_id: str, offset: int = 0, **fields: int) -> Message:
    partition = {"FetchOffset": offset, "PartitionMaxBytes": 1 << 20, **fields}
    return {"Topics": [{"Topic": topic, "TopicId": topic_id, "Partitions": [partition]}]}


def every_version(session: Session) -> None:
    topic_id = create(session, "versions")
    # Kafka names versions 0 to 2, but serves none of them.
    for version in (version for version in session.versions("Produce") if version >= 3):
        session.compare("plain", "Produce", version, **produce("versions", PLAIN))
    for version in session.versions("Fetch"):
        session.compare("plain", "Fetch", version, **fetch("versions", topic_id, 11))
    for version in session.versions("ListOffsets"):
        for timestamp in EARLIEST, LATEST, TIME_MS + 5:
            request = list_offsets("versions", timestamp)
            session.compare(f"at {timestamp}", "ListOffsets", version, **request)


def refused_batches(session: Session) -> None:
    create(session, "refuses", 1, {"max.message.bytes": "2000"})
    cases = {
        "a wrong checksum": PLAIN[:-1] + b"\1",
        "a cut batch": PLAIN[:-3],
        "no bytes": b"",
        "no record": batch(),
        "two batches": PLAIN + PLAIN,
        "fewer records than counted": batch(record(0), count=2),
        "more records than counted": batch(record(0), record(1), count=1),
        "bytes that are no record": batch(b"\x7f" * 9),
        "a gap in offsets": batch(record(0), record(2), attributes=GZIP),
        "bytes that are no gzip": batch(record(0), attributes=GZIP, compress=bytes),
        "an unknown codec": batch(record(0), attributes=6),
        "a control batch": batch(record(0), attributes=CONTROL),
        "a transactional batch": batch(
            record(0), attributes=TRANSACTIONAL, producer=Producer(1, 0, 0)
        ),
        "a negative sequence": batch(record(0), producer=Producer(1, 0, -1)),
        "a large record": batch(record(0, value=b"x" * 2000)),
        "a time in microseconds": batch(record(0), time_ms=TIME_MS * 1000),
    }
    for label, records in cases.items():
        session.compare(label, "Produce", **produce("refuses", records))
    session.compare("acks=2", "Produce", **produce("refuses", PLAIN, acks=2))
    session.compare("to an unknown partition", "Produce", **produce("refuses", PLAIN, 1))
    session.compare("to an unknown topic", "Produce", **produce("unknown", PLAIN))
    create(session, "compacted", 1, {"cleanup.policy": "compact"})
    session.compare("without a key", "Produce", **produce("compacted", batch(record(0, key=None))))


def idempotence(session: Session) -> None:
    create(session, "idempotent")
    request: Message = {"TransactionalId": None, "TransactionTimeoutMs": -1}
    session.wait(lambda answer: not answer["ErrorCode"], "InitProducerId", **request)
    for version in session.versions("InitProducerId"):
        first = session.compare("new", "InitProducerId", version, **request)["ProducerId"]
    second = session.ask("InitProducerId", **request)["ProducerId"]
    steps = {
        "the first sequence": Producer(first, 0, 0),
        "the next sequence": Producer(first, 0, 1),
        "a retry": Producer(first, 0, 0),
        "a gap in sequences": Producer(first, 0, 5),
        "a new epoch in the middle": Producer(first, 1, 2),
        "a new epoch": Producer(first, 1, 0),
        "an old epoch": Producer(first, 0, 2),
        "an unknown producer in the middle": Producer(second, 0, 9),
    }
    for label, producer in steps.items():
        records = batch(record(0), producer=producer)
        session.compare(label, "Produce", **produce("idempotent", records))
    session.compare("half an id", "InitProducerId", ProducerId=first, **request)


def fetches(session: Session) -> None:
    topic_id = create(session, "fetched")
    session.compare("empty", "Fetch", **fetch("fetched", topic_id))
    for records in PLAIN, batch(record(0), attributes=GZIP):
        session.ask("Produce", **produce("fetched", records))
    cases = {
        "all": fetch("fetched", topic_id),
        "at the end": fetch("fetched", topic_id, 3),
        "after the end": fetch("fetched", topic_id, 4),
        "before the start": fetch("fetched", topic_id, -1),
        "one byte": fetch("fetched", topic_id, PartitionMaxBytes=1),
        "one byte in all": fetch("fetched", topic_id) | {"MaxBytes": 1},
        "committed": fetch("fetched", topic_id) | {"IsolationLevel": 1},
        "an unknown partition": fetch("fetched", topic_id, Partition=1),
        "an unknown topic": fetch("unknown", "12" * 16),
        "a future epoch": fetch("fetched", topic_id, CurrentLeaderEpoch=FUTURE_EPOCH),
        "an unknown session": fetch("fetched", topic_id) | {"SessionId": 9, "SessionEpoch": 1},
    }
    for label, request in cases.items():
        session.compare(label, "Fetch", **request)
    session.compare("an unknown name", "Fetch", 12, **fetch("unknown", topic_id))
    for label, partition in ("an unknown partition", 1), ("a future epoch", 0):
        partitions = [{"Partition": partition, "LeaderEpoch": FUTURE_EPOCH}]
        topics = [{"Topic": "fetched", "Partitions": partitions}]
        session.compare(label, "OffsetForLeaderEpoch", Topics=topics)
    for partition, offset in (0, 1), (0, 0), (0, 4), (0, -2), (1, 0), (0, -1):
        topics = [
            {"Name": "fetched", "Partitions": [{"PartitionIndex": partition, "Offset": offset}]}
        ]
        label = f"before {partition}:{offset}"
        session.compare(label, "DeleteRecords", Topics=topics, TimeoutMs=TIMEOUT_MS)
    session.compare("deleted records", "Fetch", **fetch("fetched", topic_id))


def times(session: Session) -> None:
    topic_id = create(session, "times")
    for timestamp in EARLIEST, LATEST, MAX_TIMESTAMP, 0:
        session.compare(f"empty, at {timestamp}", "ListOffsets", **list_offsets("times", timestamp))
    appended = [
        batch(record(0, 0), record(1, 50), record(2, 20), max_time_ms=-1),
        batch(record(0, 30), record(1, 90), attributes=GZIP, max_time_ms=TIME_MS + 999),
        batch(record(0, 60), max_time_ms=TIME_MS + 60),
    ]
    for records in appended:
        session.ask("Produce", **produce("times", records))
    session.compare("corrected headers", "Fetch", **fetch("times", topic_id))
    for timestamp in MAX_TIMESTAMP, -4, -5, 0, *(TIME_MS + ms for ms in (20, 55, 90, 91)):
        session.compare(f"at {timestamp}", "ListOffsets", **list_offsets("times", timestamp))
    session.compare("an unknown partition", "ListOffsets", **list_offsets("times", LATEST, 1))
    session.compare("an unknown topic", "ListOffsets", **list_offsets("unknown", LATEST))
    twice = list_offsets("times", LATEST)
    twice["Topics"][0]["Partitions"] *= 2
    session.compare("a partition twice", "ListOffsets", **twice)


def log_append_time(session: Session) -> None:
    topic_id = create(session, "stamped", 1, {"message.timestamp.type": "LogAppendTime"})
    session.compare("stamped", "Produce", **produce("stamped", PLAIN))
    session.compare("stamped", "Fetch", **fetch("stamped", topic_id))


SCENARIOS = [every_version, refused_batches, idempotence, fetches, times, log_append_time]
