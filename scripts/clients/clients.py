"""Kafka's clients: where each comes from, and what it can do."""

from __future__ import annotations

from dataclasses import dataclass

import packages
import wire
from packages import Install
from records import BINARY_HEADER, EMPTY, NULL_HEADER, REPEATED_HEADER

FRANZ = "github.com/twmb/franz-go"


@dataclass(frozen=True)
class Client:
    name: str
    version: str
    install: Install
    codecs: tuple[str, ...] = tuple(wire.CODECS)
    #: What its records can't have.
    lacks: frozenset[str] = frozenset()
    #: Whether it writes only once what it repeats.
    is_idempotent: bool = True
    #: Whether a consumer that ends repeats its last commit where the coordinator has moved.
    repeats_last_commit: bool = True
    #: Whether a consumer that has lost a partition can still commit the last records it read of
    #: it. Like Kafka, nodes take that from any member of a classic group's current generation.
    commits_after_rebalance: bool = False
    #: Whether it can make a topic.
    makes_topics: bool = True
    #: The ways in which its consumers can share partitions.
    protocols: tuple[str, ...] = ("classic",)
    #: Files of `examples`; the last prints the events.
    examples: tuple[str, ...] = ()


# Those that most people use come first: a run may have too little time for all.
CLIENTS = [
    Client(
        "kcat",
        "1.7.1",
        packages.kcat,
        lacks=frozenset([BINARY_HEADER, EMPTY]),
        makes_topics=False,
    ),
    Client(
        "kafka-python",
        "3.0.13",
        packages.python("kafka_python.py", "kafka-python", "crc32c,lz4,snappy,zstd"),
        examples=("python/produce.py", "python/consume.py"),
        lacks=frozenset([NULL_HEADER]),
    ),
    Client(
        "confluent-kafka",
        "2.16.2",
        packages.python("confluent.py", "confluent-kafka"),
        examples=("python/confluent.py",),
        protocols=("classic", "consumer"),
    ),
    Client(
        "kafka-clients",
        "4.4.0",
        packages.java,
        examples=("java/Events.java",),
        protocols=("classic", "consumer"),
    ),
    Client(
        "aiokafka",
        "0.15.0",
        packages.python("aio.py", "aiokafka", "lz4,snappy,zstd"),
    ),
    Client(
        "kafkajs",
        "2.2.4",
        packages.javascript("kafkajs.mjs", "kafkajs", "kafkajs-snappy@1.1.0", "lz4-napi@2.10.0"),
        examples=("javascript/events.mjs",),
        lacks=frozenset([NULL_HEADER]),
    ),
    Client(
        "@platformatic/kafka",
        "2.20.0",
        packages.javascript("platformatic.mjs", "@platformatic/kafka"),
        lacks=frozenset([REPEATED_HEADER]),
        protocols=("classic", "consumer"),
    ),
    Client(
        "franz-go",
        "1.22.4",
        packages.go("franz.go", FRANZ, f"{FRANZ}/pkg/kadm@v1.20.1"),
        examples=("go/main.go",),
        protocols=("classic", "consumer"),
    ),
    Client("sarama", "1.62.0", packages.go("sarama.go", "github.com/IBM/sarama")),
    Client(
        "segmentio/kafka-go",
        "0.4.51",
        packages.go("segmentio.go", "github.com/segmentio/kafka-go"),
        repeats_last_commit=False,
        commits_after_rebalance=True,
        lacks=frozenset([EMPTY]),
        is_idempotent=False,
    ),
]
