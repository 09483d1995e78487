"""Follows docs/migrating.md: MirrorMaker 2 moves topics, settings and group offsets from a real
Kafka to three nodes while a producer writes, and a consumer group switches over."""

import random
import re
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

import apache
from applications import Application, Record, confluent_kafka
from cluster import Cluster
from processes import Failed, last_lines, running
from software import fetch_jars, installed

VERSION = "4.3.1"

DEPENDENCIES = [
    ("org.apache.kafka", "connect-mirror", VERSION),
    ("org.apache.kafka", "connect-runtime", VERSION),
    ("org.apache.logging.log4j", "log4j-slf4j-impl", "2.25.5"),
]

PAGE = Path(__file__).resolve().parents[2] / "docs" / "migrating.md"

TOPICS = {
    "orders": {"compression.type": "lz4"},
    "images": {"max.message.bytes": str(11 << 20)},
    "prices": {"cleanup.policy": "compact", "segment.ms": "3600000"},
    "audit": {"retention.ms": "999000000", "retention.bytes": str(1 << 30)},
}
PARTITIONS = 3
GROUP = "billing"
# Records of a topic before MirrorMaker starts.
OLD = 3000

# MirrorMaker copies offsets once a minute, and starts slowly on a busy machine.
WAIT_SECONDS = 480


def mirror_maker_jars() -> Path:
    folder: Path = installed(
        f"mirror-maker-{VERSION}", lambda draft: fetch_jars(draft, DEPENDENCIES), "clients"
    )
    return folder


def migrate(kafka: str, binaries: Path, folder: Path) -> str:
    """Returns a summary, or fails with what did not arrive."""
    source = Application(kafka)
    source.create(TOPICS, PARTITIONS)
    source.produce("images", [random.Random(seed).randbytes(10 << 20) for seed in range(3)])
    for topic in "orders", "prices", "audit":
        source.produce(topic, [b"old %d" % number for number in range(OLD)])
    consumed = source.consume(GROUP, "orders", lambda values: len(values) >= OLD)

    with Cluster(binaries, folder) as cluster:
        target = Application(cluster.kafka)
        config, log = folder / "mirror.properties", folder / "mirror.log"
        config.write_text(properties(kafka, cluster.kafka))
        java = apache.java(mirror_maker_jars())

        # MirrorMaker translates an offset the more coarsely the further it lags, down to the
        # start of the partition. So the group keeps up, as it does before a real switch.
        def consumes_until_translated() -> bool:
            consumed.extend(source.consume(GROUP, "orders", lambda values: len(values) >= 500))
            return target.committed(GROUP) > OLD

        with running([*java, "org.apache.kafka.connect.mirror.MirrorMaker", config], log):
            with source.producing("orders"):
                wait("new records", lambda: sum(target.ends("orders")) > OLD + 1500, log)
                consumed += source.consume(GROUP, "orders", lambda values: len(values) >= 1500)
                wait("the group's offsets", consumes_until_translated, log)
            wait("the records", lambda: target.has_caught_up(source, TOPICS), log)
        for topic, settings in TOPICS.items():
            expect_equal(f"the settings of {topic}", target.settings(topic, settings), settings)
            expect_equal(f"the records of {topic}", target.records(topic), source.records(topic))

        target.produce("orders", [b"new %d" % number for number in range(100)])
        everything = values_of(target.records("orders"))
        missing = everything - set(consumed)
        continued = target.consume(GROUP, "orders", lambda values: missing <= set(values))
    repeated = len(consumed) + len(continued) - len(everything)
    if repeated > len(consumed) - OLD:
        raise Failed(f"the group did not continue at its copied offsets: it repeated {repeated}")
    return (
        f"{len(TOPICS)} topics arrived with their settings and records; the group read all "
        f"{len(everything)} orders, {repeated} of them twice"
    )


def properties(kafka: str, quipu: str) -> str:
    """The page's file, with our addresses."""
    (block,) = re.findall(r"```properties\n(.*?)```", PAGE.read_text(), re.DOTALL)
    return str(block).replace("kafka-1.example:9092", kafka).replace("node-1.example:9092", quipu)


def wait(what: str, has_arrived: Callable[[], bool], log: Path) -> None:
    deadline = time.monotonic() + WAIT_SECONDS
    while time.monotonic() < deadline:
        # The admin client does not retry while a leader changes.
        with suppress(confluent_kafka().KafkaException):
            if has_arrived():
                return
        time.sleep(2)
    raise Failed(f"{what} did not arrive\n{last_lines(log.read_text(errors='replace'))}")


def expect_equal(what: str, actual: object, expected: object) -> None:
    if actual != expected:
        raise Failed(f"{what} differ: {str(actual)[:300]} instead of {str(expected)[:300]}")


def values_of(records: list[Record]) -> set[bytes]:
    return {record.value for record in records}
