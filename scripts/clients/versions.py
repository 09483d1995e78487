"""16 Kafka producers append to one key with expected versions, and lose no update while the
leader's node is killed.

    python3 scripts/clients/versions.py target/release [CLIENT...]

The first argument is the folder of quipud and quipu. The clients are confluent-kafka,
kafka-clients, kafkajs and franz-go. Prints a line for each. The exit code is 0 if all worked, 1 if
not, and 77 if some client can't be installed and the rest worked.
"""

import subprocess
import sys
from collections import Counter
from functools import partial
from typing import NamedTuple

# BEFORE the imports below: they would leave compiled files in the source.
sys.dont_write_bytecode = True

import suite
from cluster import Cluster, Failed
from packages import Installed
from program import Program, wait

# Their programs have the verb `contend ADDRESSES TOPIC KEY WRITERS`, which runs until standard
# input ends. Each writer has its own idempotent producer, sends the value `WRITER-VERSION`, and
# prints `acknowledged WRITER VERSION` or `conflict WRITER VERSION`; any other error is fatal.
# The writers share the newest version that they know, or one that fell behind would never compete.
NAMES = ["confluent-kafka", "kafka-clients", "kafkajs", "franz-go"]

TOPIC = "accounts"
KEY = "account-7"
WRITERS = 16

# Acknowledged writes before the kill, and again after it.
WRITES_MIN = 100


class Write(NamedTuple):
    is_acknowledged: bool
    writer: int
    expected: int

    @property
    def value(self) -> str:
        return f"{self.writer}-{self.expected}"


def prepare(name: str) -> suite.Check:
    return partial(check, suite.install(name))


def check(client: Installed, cluster: Cluster) -> str:
    cluster.quipu("topic", "create", TOPIC, "--partitions", 1, "--set", "keys=indexed")
    writes = contend(cluster, client)
    log = cluster.quipu("read", TOPIC, "--format", r"%s %h\n")
    return verify(writes, log.splitlines())


def contend(cluster: Cluster, client: Installed) -> list[Write]:
    command = [*client.command, "contend", cluster.kafka, TOPIC, KEY, WRITERS]
    output = cluster.folder / "writers.txt"
    program = Program(command, output, subprocess.PIPE, env=client.environment)
    try:
        assert program.process.stdin
        with program.process.stdin:
            wait_for_writes(program, "before the kill")
            cluster.kill(cluster.leader(TOPIC))
            wait_for_writes(program, "after the kill")
        program.finish()
    finally:
        program.kill()
    return reported(program)


def wait_for_writes(program: Program, when: str) -> None:
    """Waits until every writer has had an answer to a new write, and enough were acknowledged."""
    # A write that is in flight now expects at most this version.
    version = max((write.expected + 1 for write in reported(program)), default=0)

    def are_enough() -> bool:
        if program.process.poll() is not None:
            raise program.failed(f"ended {when}")
        writes = [write for write in reported(program) if write.expected > version]
        acknowledged = sum(write.is_acknowledged for write in writes)
        return acknowledged >= WRITES_MIN and len({write.writer for write in writes}) == WRITERS

    wait(are_enough, lambda: program.failed(f"stalled {when}"))


def reported(program: Program) -> list[Write]:
    """Leaves out a line that the program is still writing."""
    rows = map(str.split, program.printed().split("\n")[:-1])
    return [Write(word == "acknowledged", int(who), int(version)) for word, who, version in rows]


def verify(writes: list[Write], log: list[str]) -> str:
    """Compares what the writers were told with the log, whose lines are a value and its header."""
    for version, line in enumerate(log):
        if not line.endswith(f"-{version} quipu-previous-version={version}"):
            raise Failed(f"record {version + 1} did not expect version {version}: {line}")
    copies = Counter(line.split()[0] for line in log)
    conflicted, recovered = set(), set()
    for write in writes:
        count = copies.pop(write.value, 0)
        if count != int(write.is_acknowledged):
            raise Failed(f"the log has {count} copies of {write}")
        if not write.is_acknowledged:
            conflicted.add(write.writer)
        elif write.writer in conflicted:
            recovered.add(write.writer)
    if copies:
        raise Failed(f"no writer reported the record {next(iter(copies))}")
    if not recovered:
        raise Failed("no writer had a conflict and then an acknowledged write")
    counts = f"{len(log)} writes, {len(writes) - len(log)} conflicts"
    return f"no update lost in {counts}; {len(recovered)} writers succeeded after a conflict"


if __name__ == "__main__":
    sys.exit(suite.main("Versions", __doc__, NAMES, prepare))
