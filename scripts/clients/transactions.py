"""Each Kafka client commits and aborts transactions; its own consumer and `quipu read` must see
only the committed ones. `kafka-transactions` shows an open transaction and aborts it.

    python3 scripts/clients/transactions.py target/release [CLIENT|kafka-transactions...]

The first argument is the folder of quipud and quipu. Prints a line for each client. The exit code
is 0 if all worked, 1 if not, and 77 if some client can't be installed and the rest worked.
"""

import subprocess
import sys
from functools import partial

# BEFORE the imports below: they would leave compiled files in the source.
sys.dont_write_bytecode = True

import suite
import tools
from checks import log_of
from clients import CLIENTS
from cluster import Cluster, Failed
from packages import Installed
from program import Program, wait

TOOL = "kafka-transactions"

# Their programs have the verb `transact ADDRESSES TOPIC VALUE...`. One producer, whose
# transactional id is TOPIC, sends each value to partitions 0 and 1 in a transaction. When both are
# acknowledged it commits, unless the value begins with `abort`.
# Consumers that don't read committed records by default obey the variable ISOLATION_LEVEL.
NAMES = [client.name for client in CLIENTS if client.is_idempotent]

TOPIC = "transfers"
PARTITIONS = range(2)
VALUES = ["commit-1", "abort-2", "commit-3", "abort-4", "abort-5", "commit-6"]


def prepare(name: str) -> suite.Check:
    if name == TOOL:
        return partial(check_tool, suite.install("kafka-clients"), tools.install())
    return partial(check_client, suite.install(name))


def check_client(client: Installed, cluster: Cluster) -> str:
    cluster.quipu("topic", "create", TOPIC, "--partitions", len(PARTITIONS))
    with start(client, cluster, "transact", *VALUES) as producer:
        producer.finish()
    verify(client, cluster, VALUES)
    return f"of {len(VALUES)} transactions, only the committed ones were read"


def check_tool(client: Installed, java: list[str], cluster: Cluster) -> str:
    def expect(command: str, *lines: str) -> None:
        step = tools.Step(f"{TOOL} {command}", list(lines))
        tools.take(step, java, cluster.kafka, str(cluster.folder))

    cluster.quipu("topic", "create", TOPIC, "--partitions", len(PARTITIONS))
    partition = f"--topic {TOPIC} --partition 0"
    with start(client, cluster, "transact", "open", stdin=subprocess.PIPE) as producer:
        wait(lambda: "sent" in producer.printed(), lambda: producer.failed("sends nothing"))
        expect("list", "TransactionalId .*", rf"{TOPIC} [123] \d+ Ongoing")
        expect(
            f"describe --transactional-id {TOPIC}",
            "CoordinatorId .*",
            rf"[123] {TOPIC} \d+ \d+ Ongoing 600000 \d+ \d+ {TOPIC}-[01],{TOPIC}-[01]",
        )
        expect(f"describe-producers {partition}", "ProducerId .*", r"\d+ \d+ -?\d+ 0 \d+ 0")
        # It is old enough, but does not hang: its coordinator knows it.
        expect(f"find-hanging --topic {TOPIC} --max-transaction-timeout 0", "Topic Partition .*")
        expect(f"abort {partition} --start-offset 0")
        expect("list", "TransactionalId .*", rf"{TOPIC} [123] \d+ CompleteAbort")
        assert producer.process.stdin
        producer.process.stdin.close()
        wait(lambda: producer.process.poll() is not None, lambda: producer.failed("does not end"))
        if producer.process.returncode == 0:
            raise producer.failed("committed an aborted transaction")
    with start(client, cluster, "transact", "commit") as producer:
        producer.finish()
    verify(client, cluster, ["open", "commit"])
    return "list, describe, describe-producers, find-hanging and abort worked"


def verify(client: Installed, cluster: Cluster, values: list[str]) -> None:
    """The offsets prove that each transaction wrote one record and one marker."""
    committed = sorted(
        f"{partition} {2 * number} {value}"
        for partition in PARTITIONS
        for number, value in enumerate(values)
        if value.startswith("commit")
    )
    with start(client, cluster, "consume", "readers", "classic") as consumer:

        def consumed() -> list[str]:
            return [
                f"{partition} {offset} {(record.value or b'').decode(errors='replace')}"
                for (partition, offset), record in log_of([consumer]).items()
            ]

        wait(
            lambda: sum(line.endswith(values[-1]) for line in consumed()) >= len(PARTITIONS),
            lambda: consumer.failed(f"read only {consumed()}"),
        )
    read = cluster.quipu("read", TOPIC, "--format", r"%p %o %s\n").splitlines()
    for reader, lines in ("the consumer", consumed()), ("`quipu read`", read):
        if sorted(lines) != committed:
            raise Failed(f"{reader} got {sorted(lines)} instead of {committed}")


def start(
    client: Installed, cluster: Cluster, verb: str, *words: str, stdin: int = subprocess.DEVNULL
) -> Program:
    command = [*client.command, verb, cluster.kafka, TOPIC, *words]
    environment = {**client.environment, "ISOLATION_LEVEL": "read_committed"}
    return Program(command, cluster.folder / verb, stdin, env=environment)


if __name__ == "__main__":
    sys.exit(suite.main("Transactions", __doc__, [*NAMES, TOOL], prepare))
