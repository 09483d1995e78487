"""Kafka's own command-line tools make, use, change and delete a topic and a consumer group on three
nodes, set a quota, and move a leader. Each has to print what it prints on Kafka.

    python3 scripts/clients/tools.py target/release

The argument is the folder of quipud and quipu. Prints one line. The exit code is 0 if all tools
worked, 1 if not, and 77 where Java or Kafka's software can't be had.
"""

from __future__ import annotations

import re
import signal
import subprocess
import sys
import tempfile
from pathlib import Path
from typing import NamedTuple

# BEFORE the imports below: they would leave compiled files in the source.
sys.dont_write_bytecode = True

from cluster import Cluster
from processes import Failed
from software import fetch_jars, installed, need

VERSION = "4.4.0"

SKIPPED = 77

DEPENDENCIES = [
    ("org.apache.kafka", "kafka-tools", VERSION),
    ("org.apache.logging.log4j", "log4j-slf4j-impl", "2.25.5"),
]

# Most take two seconds. They give up after one minute themselves, and then say why.
TOOL_SECONDS = 120

JVM_FLAGS = [
    "-Xmx256M",
    # None lives long enough for the better compiler and collector to pay off.
    "-XX:TieredStopAtLevel=1",
    "-XX:+UseSerialGC",
]

# What the scripts of these names start in Kafka's distribution.
CLASSES = {
    "kafka-broker-api-versions": "BrokerApiVersionsCommand",
    "kafka-configs": "ConfigCommand",
    "kafka-console-consumer": "consumer.ConsoleConsumer",
    "kafka-console-producer": "ConsoleProducer",
    "kafka-consumer-groups": "consumer.group.ConsumerGroupCommand",
    "kafka-delete-records": "DeleteRecordsCommand",
    "kafka-get-offsets": "GetOffsetShell",
    "kafka-leader-election": "LeaderElectionCommand",
    "kafka-log-dirs": "LogDirsCommand",
    "kafka-metadata-quorum": "MetadataQuorumCommand",
    "kafka-producer-perf-test": "ProducerPerformance",
    "kafka-reassign-partitions": "reassign.ReassignPartitionsCommand",
    "kafka-topics": "TopicCommand",
    "kafka-transactions": "TransactionsCommand",
}

# The hash of the key chooses the partition: 0, 1, 2, 0 and 2.
RECORDS = ["bob:1", "a:2", "ada:3", "dan:4", "ada:5"]

# Keeps the second record of partition 0.
DELETION = '{"version": 1, "partitions": [{"topic": "orders", "partition": 0, "offset": 1}]}'

# Makes node 3 the preferred leader of partition 0.
MOVE = '{"version": 1, "partitions": [{"topic": "orders", "partition": 0, "replicas": [3, 2, 1]}]}'


class Step(NamedTuple):
    """A command, and a pattern for each line that it prints, in any order and with single spaces.

    A last pattern `...` stands for any more lines.
    """

    command: str
    lines: list[str]
    stdin: str = ""


GROUP_HEAD = "GROUP TOPIC PARTITION CURRENT-OFFSET LOG-END-OFFSET LAG CONSUMER-ID HOST CLIENT-ID"

STEPS = [
    Step(
        "kafka-broker-api-versions",
        [rf"127\.0\.0\.1:\d+ \(id: {node} .*\) -> \(" for node in (1, 2, 3)] + ["..."],
    ),
    Step(
        "kafka-topics --create --topic orders --partitions 2 --replication-factor 3",
        [r"Created topic orders\."],
    ),
    Step("kafka-topics --alter --topic orders --partitions 3", []),
    Step(
        "kafka-topics --describe --topic orders",
        ["Topic: orders TopicId: .* PartitionCount: 3 ReplicationFactor: 3 Configs:.*"]
        + [f"Topic: orders Partition: {number} Leader: [123] .*" for number in range(3)],
    ),
    Step(
        "kafka-console-producer --topic orders"
        " --reader-property parse.key=true --reader-property key.separator=:",
        [],
        stdin="".join(f"{record}\n" for record in RECORDS),
    ),
    Step(
        "kafka-console-consumer --topic orders --group billing --from-beginning"
        f" --max-messages {len(RECORDS)} --timeout-ms 60000"
        " --formatter-property print.key=true --formatter-property key.separator=:",
        RECORDS,
    ),
    Step(
        "kafka-consumer-groups --describe --group billing",
        [
            GROUP_HEAD,
            "billing orders 0 2 2 0 - - -",
            "billing orders 1 1 1 0 - - -",
            "billing orders 2 2 2 0 - - -",
        ],
    ),
    Step(
        "kafka-consumer-groups --reset-offsets --group billing --topic orders"
        " --to-earliest --execute",
        [
            "GROUP TOPIC PARTITION NEW-OFFSET",
            "billing orders 0 0",
            "billing orders 1 0",
            "billing orders 2 0",
        ],
    ),
    Step(
        "kafka-consumer-groups --describe --group billing",
        [
            GROUP_HEAD,
            "billing orders 0 0 2 2 - - -",
            "billing orders 1 0 1 1 - - -",
            "billing orders 2 0 2 2 - - -",
        ],
    ),
    Step(
        "kafka-configs --alter --topic orders --add-config retention.ms=3600000",
        [r"Completed updating config for topic orders\."],
    ),
    Step(
        "kafka-configs --describe --topic orders",
        ["Dynamic configs for topic orders are:", "retention.ms=3600000 sensitive=false .*"],
    ),
    Step("kafka-get-offsets --topic orders", ["orders:0:2", "orders:1:1", "orders:2:2"]),
    Step(
        "kafka-delete-records --offset-json-file deletion.json",
        [
            "Executing records delete operation",
            "Records delete operation completed:",
            "partition: orders-0 low_watermark: 1",
        ],
    ),
    Step(
        "kafka-get-offsets --topic orders --time earliest",
        ["orders:0:1", "orders:1:0", "orders:2:0"],
    ),
    Step(
        "kafka-producer-perf-test --topic orders --num-records 1000 --record-size 100"
        " --throughput -1",
        ["1000 records sent, .*"],
    ),
    Step(
        "kafka-log-dirs --describe --topic-list orders",
        [
            "Querying brokers for log directories information",
            "Received log directory information from brokers 1,2,3",
            r'\{.*"partition":"orders-\d".*\}',
        ],
    ),
    Step(
        "kafka-transactions describe-producers --topic orders --partition 1",
        ["ProducerId ProducerEpoch .*", r"\d+ 0 -1 0 \d+ None", "..."],
    ),
    Step(
        "kafka-reassign-partitions --execute --reassignment-json-file move.json",
        ["Successfully started partition reassignment for orders-0", "..."],
    ),
    Step(
        "kafka-reassign-partitions --verify --reassignment-json-file move.json",
        [r"Reassignment of partition orders-0 is completed\.", "..."],
    ),
    Step(
        "kafka-leader-election --election-type preferred --topic orders --partition 0",
        ["(Successfully completed|Valid replica already elected) .*orders-0"],
    ),
    Step(
        "kafka-topics --describe --topic orders",
        ["Topic: orders Partition: 0 Leader: 3 Replicas: 3,2,1 Isr: 3,2,1 .*", "..."],
    ),
    Step(
        "kafka-metadata-quorum describe --replication",
        ["NodeId .*", "[123] .* Leader", "[123] .* Follower", "[123] .* Follower"],
    ),
    Step(
        "kafka-configs --alter --user ann --add-config producer_byte_rate=1000000",
        [r"Completed updating config for user ann\."],
    ),
    Step(
        "kafka-configs --describe --entity-type users",
        [r"Quota configs for user-principal 'ann' are producer_byte_rate=1000000\.0"],
    ),
    Step(
        "kafka-consumer-groups --delete --group billing",
        [r"Deletion of requested consumer groups \('billing'\) was successful\."],
    ),
    Step("kafka-consumer-groups --list", []),
    Step("kafka-topics --delete --topic orders", []),
    Step("kafka-topics --list", []),
]


def main() -> int:
    if len(sys.argv) != 2:
        print(__doc__.strip(), file=sys.stderr)
        return 2
    # Also who is told to stop ends what he started.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    try:
        command = install()
    except Failed as error:
        print(f"Kafka's tools: skipped: {error}")
        return SKIPPED
    try:
        with tempfile.TemporaryDirectory(prefix="quipu-tools-") as folder:
            (Path(folder) / "deletion.json").write_text(DELETION)
            (Path(folder) / "move.json").write_text(MOVE)
            with Cluster(Path(sys.argv[1]), Path(folder)) as cluster:
                for step in STEPS:
                    take(step, command, cluster.kafka, folder)
        print(f"Kafka's tools {VERSION}: all {len(STEPS)} commands of {len(CLASSES)} tools worked")
    except Failed as error:
        print(f"Kafka's tools {VERSION}: failed: {error}")
        return 1
    return 0


def install() -> list[str]:
    """The command of a JVM that has the tools."""
    java = need("java")
    fetch = lambda folder: fetch_jars(folder, DEPENDENCIES)
    jars = installed(f"tools-{VERSION}", fetch, "clients")
    return [java, *JVM_FLAGS, "-cp", f"{jars}/*"]


def take(step: Step, java: list[str], servers: str, folder: str) -> None:
    """Runs a command in the folder. It fails if that prints anything else than the step says."""
    tool, *words = step.command.split()
    command = [*java, f"org.apache.kafka.tools.{CLASSES[tool]}", "--bootstrap-server", servers]
    options = {"cwd": folder, "input": step.stdin, "timeout": TOOL_SECONDS}
    try:
        ended = subprocess.run([*command, *words], capture_output=True, text=True, **options)
    except subprocess.TimeoutExpired:
        raise Failed(f"{step.command}\ntook more than {TOOL_SECONDS} s") from None
    lines = [" ".join(line.split()) for line in ended.stdout.splitlines() if line.strip()]
    if ended.returncode != 0 or not are_as(lines, step.lines):
        wanted = "\n".join(step.lines)
        raise Failed(
            f"{step.command}\nended with {ended.returncode} and printed\n"
            f"{ended.stdout}{ended.stderr}\ninstead of\n{wanted}"
        )


def are_as(lines: list[str], patterns: list[str]) -> bool:
    """Whether each pattern has a line of its own, and no line is left over."""
    left = list(lines)
    for pattern in patterns:
        if pattern == "...":
            return True
        found = next((line for line in left if re.fullmatch(pattern, line)), None)
        if found is None:
            return False
        left.remove(found)
    return not left


if __name__ == "__main__":
    sys.exit(main())
