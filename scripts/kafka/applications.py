"""The producers, consumers and administrator of a migration, with confluent-kafka."""

import importlib
import sys
import time
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from functools import cache
from threading import Event
from typing import Any, NamedTuple

import packages
from processes import Failed

CONFLUENT_VERSION = "2.16.2"

CALL_SECONDS = 120
RECORD_BYTES_MAX = 16 << 20


class Record(NamedTuple):
    partition: int
    offset: int
    timestamp_ms: int
    key: bytes
    value: bytes


@cache
def confluent_kafka() -> Any:
    """The client's module; installs it once."""
    installed = packages.python("confluent.py", "confluent-kafka")(CONFLUENT_VERSION)
    sys.path.append(str(installed.folder))
    importlib.import_module("confluent_kafka.admin")
    return importlib.import_module("confluent_kafka")


class Application:
    """Everything that it does differs between the two clusters only in the address."""

    def __init__(self, servers: str) -> None:
        self._kafka = confluent_kafka()
        self._config = {"bootstrap.servers": servers, "message.max.bytes": RECORD_BYTES_MAX}
        # Only critical lines: the clients outlive the brokers, and would report that.
        self._config["log_level"] = 2
        self._admin = self._kafka.admin.AdminClient(self._config)
        self._producer = self._kafka.Producer(
            self._config | {"compression.type": "lz4", "enable.idempotence": True}
        )

    def create(self, topics: dict[str, dict[str, str]], partitions: int) -> None:
        new = [self._kafka.admin.NewTopic(name, partitions, config=topics[name]) for name in topics]
        for created in self._admin.create_topics(new).values():
            created.result(CALL_SECONDS)

    def settings(self, topic: str, names: Iterable[str]) -> dict[str, str]:
        resource = self._kafka.admin.ConfigResource("topic", topic)
        described = self._admin.describe_configs([resource])[resource].result(CALL_SECONDS)
        return {name: described[name].value for name in names}

    def produce(self, topic: str, values: list[bytes]) -> None:
        """Each value is also its key, or begins with it."""
        errors: list[object] = []
        for value in values:
            self._producer.produce(topic, value, value[:16], callback=lambda e, _: errors.append(e))
        if self._producer.flush(CALL_SECONDS) or any(errors):
            raise Failed(f"records for {topic} were refused: {next(filter(None, errors), None)}")

    @contextmanager
    def producing(self, topic: str) -> Iterator[None]:
        """Produces 100 records a second while the block runs, for at most an hour."""
        stopped = Event()

        def produce_steadily() -> None:
            for step in range(36_000):
                self.produce(topic, [b"live %d %d" % (step, number) for number in range(10)])
                if stopped.wait(0.1):
                    return

        with ThreadPoolExecutor(1) as pool:
            produced = pool.submit(produce_steadily)
            try:
                yield
            finally:
                stopped.set()
            produced.result()

    def consume(
        self, group: str, topic: str, is_done: Callable[[list[bytes]], bool]
    ) -> list[bytes]:
        """The values that a member of the group reads until it is done; it commits them."""
        values: list[bytes] = []
        with closing(self._consumer(group)) as consumer:
            consumer.subscribe([topic])
            for records in poll(consumer, f"group {group} misses records"):
                values += [record.value for record in records]
                if is_done(values):
                    break
        return values

    def committed(self, group: str) -> int:
        """The sum of the group's offsets."""
        asked = self._admin.list_consumer_group_offsets(
            [self._kafka.ConsumerGroupTopicPartitions(group)]
        )
        committed = asked[group].result(CALL_SECONDS).topic_partitions
        return sum(max(int(partition.offset), 0) for partition in committed)

    def ends(self, topic: str) -> list[int]:
        partitions = self._partitions(topic)
        latest = dict.fromkeys(partitions, self._kafka.admin.OffsetSpec.latest())
        asked = self._admin.list_offsets(latest) if latest else {}
        return [asked[partition].result(CALL_SECONDS).offset for partition in partitions]

    def has_caught_up(self, source: Application, topics: Iterable[str]) -> bool:
        return all(self.ends(topic) == source.ends(topic) for topic in topics)

    def records(self, topic: str) -> list[Record]:
        count = sum(self.ends(topic))
        found: list[Record] = []
        with closing(self._consumer("records", **{"enable.auto.commit": False})) as consumer:
            consumer.assign(self._partitions(topic))
            for records in poll(consumer, f"{topic} has fewer than {count} records"):
                found += records
                if len(found) >= count:
                    break
        return sorted(found)

    def _consumer(self, group: str, **more: object) -> Any:
        config = {"group.id": group, "auto.offset.reset": "earliest"}
        return self._kafka.Consumer(self._config | config | more)

    def _partitions(self, topic: str) -> list[Any]:
        # Asks for all topics, because asking for one by name can create it.
        described = self._admin.list_topics(timeout=CALL_SECONDS).topics.get(topic)
        numbers = sorted(described.partitions) if described else []
        return [self._kafka.TopicPartition(topic, number) for number in numbers]


def poll(consumer: Any, failure: str) -> Iterator[list[Record]]:
    """Yields what a consumer reads; fails if its caller has not had enough in time."""
    deadline = time.monotonic() + CALL_SECONDS
    while time.monotonic() < deadline:
        messages = consumer.consume(1000, 0.2)
        for error in filter(None, (message.error() for message in messages)):
            raise Failed(f"a consumer failed: {error}")
        yield [
            Record(m.partition(), m.offset(), m.timestamp()[1], m.key(), m.value())
            for m in messages
        ]
    raise Failed(failure)
