"""Each Kafka client commits and aborts transactions while the nodes and its producer are killed.

    python3 scripts/clients/transaction_kills.py target/release [CLIENT...]

Arguments and exit codes are those of transactions.py. A producer begins a transaction only after
the one before has ended, so a `read_uncommitted` consumer shows which commits were acknowledged.
"""

import json
import sys
from collections import Counter
from contextlib import ExitStack
from functools import partial
from subprocess import DEVNULL

# BEFORE the imports below: they would leave compiled files in the source.
sys.dont_write_bytecode = True

import suite
from checks import log_of
from cluster import NODES, Cluster, Failed
from packages import Installed
from program import Program, wait
from transactions import NAMES, PARTITIONS, TOPIC

# More than a producer finishes before it is killed.
TRANSACTIONS = 20_000

# Each producer's transactions before and after a node is killed; every second one aborts.
TRANSACTIONS_PER_STEP = 4

# Some clients fail when they lose a node, and leave the retry to the application.
RESTARTS_MAX = 20

LAST_VALUE = "commit-last"

#: The values of each partition, in order.
Values = list[list[str]]


def prepare(name: str) -> suite.Check:
    # kcat writes each partition in a transaction of its own.
    is_atomic = name != "kcat"
    return partial(check, suite.install(name), suite.install("franz-go"), is_atomic)


def check(client: Installed, observer: Installed, is_atomic: bool, cluster: Cluster) -> str:
    cluster.quipu("topic", "create", TOPIC, "--partitions", len(PARTITIONS))
    with Programs(client, cluster) as programs:
        uncommitted = programs.consume(observer, "read_uncommitted")
        committed = programs.consume(client, "read_committed")
        for node in range(1, NODES + 1):
            programs.start_producer()
            programs.wait_for_progress(uncommitted)
            cluster.kill(node)
            programs.wait_for_progress(uncommitted)
            programs.producers[-1].kill()
            cluster.start(node)
            cluster.wait()
        programs.start("last-producer", client, "transact", LAST_VALUE).finish()
        written, consumed = read_to_end(uncommitted), read_to_end(committed)
    read = [
        cluster.quipu("read", TOPIC, "--partition", partition, "--format", r"%s\n").splitlines()
        for partition in PARTITIONS
    ]
    verify(written, read, is_atomic)
    if consumed != read:
        raise Failed("the consumer and `quipu read` got different values")
    return (
        f"{len(read[0])} of {len(written[0])} transactions committed, through {NODES} kills each "
        f"of a node and the producer; restarts after an error: {len(programs.producers) - NODES}"
    )


class Programs(ExitStack):
    """The programs of one check, which are killed when the block ends."""

    def __init__(self, client: Installed, cluster: Cluster) -> None:
        super().__init__()
        self._client = client
        self._cluster = cluster
        self.producers: list[Program] = []

    def start(self, name: str, client: Installed, verb: str, *words: str, **env: str) -> Program:
        command = [*client.command, verb, self._cluster.kafka, TOPIC, *words]
        output = self._cluster.folder / name
        return self.enter_context(Program(command, output, DEVNULL, env=client.environment | env))

    def consume(self, client: Installed, level: str) -> Program:
        return self.start(level, client, "consume", level, "classic", ISOLATION_LEVEL=level)

    def start_producer(self) -> None:
        """Starts a producer whose values are OUTCOME-PRODUCER-NUMBER."""
        producer = len(self.producers)
        values = [value_of(producer, number) for number in range(TRANSACTIONS)]
        self.producers.append(self.start(f"producer-{producer}", self._client, "transact", *values))

    def wait_for_progress(self, uncommitted: Program) -> None:
        """Waits until the newest producer has ended transactions that it began after this call."""
        topic = json.loads(self._cluster.quipu("topic", "describe", TOPIC, "--output", "json"))
        start = topic["partitions"][0]["high_watermark"]
        if start is None:
            raise Failed(f"partition 0 is unavailable: {topic}")

        def has_progressed() -> bool:
            if uncommitted.process.poll() is not None:
                raise uncommitted.failed("has ended")
            if self.producers[-1].process.poll() is not None:
                if len(self.producers) >= NODES + RESTARTS_MAX:
                    raise self.producers[-1].failed(f"ended, after {RESTARTS_MAX} restarts")
                self.start_producer()
            infix = f"-{len(self.producers) - 1}-"
            new = [value for value in values_of(uncommitted, start)[0] if infix in value]
            # The oldest may have begun before the call, and the newest may be open.
            return len(new) >= TRANSACTIONS_PER_STEP + 2

        wait(has_progressed, lambda: self.producers[-1].failed("makes no progress"))


def value_of(producer: int, number: int) -> str:
    return f"{'abort' if number % 2 else 'commit'}-{producer}-{number}"


def values_of(consumer: Program, start: int = 0) -> Values:
    values: Values = [[] for _ in PARTITIONS]
    for (partition, offset), record in sorted(log_of([consumer]).items()):
        if offset >= start:
            values[partition].append((record.value or b"").decode(errors="replace"))
    return values


def read_to_end(consumer: Program) -> Values:
    wait(
        lambda: all(LAST_VALUE in values for values in values_of(consumer)),
        lambda: consumer.failed(f"has not read {LAST_VALUE}"),
    )
    return values_of(consumer)


def verify(written: Values, read: Values, is_atomic: bool) -> None:
    """Every commit must be read once and in order, and no abort. Only a producer's last commit may
    be missing, if the producer wrote nothing after it."""
    last: dict[int, int] = {}
    for value in set().union(*written) - {LAST_VALUE}:
        producer, number = map(int, value.split("-")[1:])
        last[producer] = max(number, last.get(producer, 0))
    for partition, values in enumerate(read):
        expected = [
            value_of(producer, number)
            for producer in sorted(last)
            for number in range(0, last[producer] + 1, 2)
            if number < last[producer] or value_of(producer, number) in values
        ] + [LAST_VALUE]
        if values != expected:
            missing = list(Counter(expected) - Counter(values))[:5]
            extra = list(Counter(values) - Counter(expected))[:5]
            raise Failed(f"partition {partition} has a wrong sequence: {missing=}, {extra=}")
    if is_atomic and read[0] != read[1]:
        raise Failed(f"committed in only one partition: {set(read[0]) ^ set(read[1])}")


if __name__ == "__main__":
    sys.exit(suite.main("Transactions under kills", __doc__, NAMES, prepare))
