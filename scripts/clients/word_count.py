"""Kafka Streams and Flink count words exactly once, while each node and the job are killed.

    python3 scripts/clients/word_count.py target/release [kafka-streams|flink]

The first argument is the folder of quipud and quipu. Prints a line for each job. The exit code is 0
if all counts are exact, 1 if not, and 77 if some job can't be installed and the rest worked.
"""

import itertools
import sys
import time
from collections import Counter
from contextlib import ExitStack
from functools import partial
from subprocess import PIPE

# BEFORE the imports below: they would leave compiled files in the source.
sys.dont_write_bytecode = True

import records
import suite
from checks import log_of
from cluster import NODES, Cluster, Failed
from packages import Installed, java_program
from program import Load, Program, wait

FLINK = "2.2.1"

# A job takes `ADDRESSES INPUT OUTPUT FOLDER`, and keeps its state in the folder. The words of a
# record are its key and its value. For each, the job writes `WORD COUNT` with the word as the key.
JOBS = {
    "kafka-streams": partial(
        java_program, "StreamsWordCount.java", ("org.apache.kafka", "kafka-streams", "4.4.0")
    ),
    "flink": partial(
        java_program,
        "FlinkWordCount.java",
        ("org.apache.flink", "flink-clients", FLINK),
        ("org.apache.flink", "flink-connector-base", FLINK),
        ("org.apache.flink", "flink-connector-kafka", "5.0.0-2.2"),
    ),
}

INPUT, OUTPUT = "words", "counts"
PARTITIONS = 3

# Half of the time between a job's commits, so that it is killed with an open transaction.
OPEN_SECONDS = 0.5


def prepare(name: str) -> suite.Check:
    return partial(check, JOBS[name](), suite.install("kafka-clients"))


def check(processor: Installed, client: Installed, cluster: Cluster) -> str:
    for topic in INPUT, OUTPUT:
        cluster.quipu("topic", "create", topic, "--partitions", PARTITIONS)
    with ExitStack() as programs:

        def start(name: str, program: Installed, *words: object) -> Program:
            java, *flags = program.command
            # A killed JVM leaves its temporary files behind.
            command = [java, f"-Djava.io.tmpdir={cluster.folder}", *flags, *words]
            output = cluster.folder / name
            environment = {**program.environment, "ISOLATION_LEVEL": "read_committed"}
            return programs.enter_context(Program(command, output, PIPE, env=environment))

        def wait_for_counts(when: str) -> None:
            """Waits until all that was sent before the call is counted."""
            words = 2 * load.sent

            def are_counted() -> bool:
                if job.process.poll() is not None:
                    raise job.failed(f"ended {when}")
                # A consumer repeats lines after a rebalance.
                return len(set(consumer.printed().split("\n")[:-1])) >= max(words, 1)

            wait(are_counted, lambda: job.failed(f"has not counted {words} words {when}"))

        arguments = [cluster.kafka, INPUT, OUTPUT, cluster.folder / "state"]
        job = start("job-0", processor, *arguments)
        consumer = start("consumer", client, "consume", cluster.kafka, OUTPUT, "readers", "classic")
        load = Load(start("producer", client, "produce", cluster.kafka, INPUT, "none"))
        wait_for_counts("at the start")
        for node in range(1, NODES + 1):
            cluster.kill(node)
            wait_for_counts(f"after node {node} was killed")
            time.sleep(OPEN_SECONDS)
            job.kill()
            cluster.start(node)
            job = start(f"job-{node}", processor, *arguments)
            cluster.wait()
            wait_for_counts("after its restart")
        sent = load.end()
        wait_for_counts("at the end")
        read = cluster.quipu("read", OUTPUT, "--format", r"%s\n").encode().splitlines()
    log = log_of([consumer])
    verify("the consumer", [log[place].value or b"" for place in sorted(log)], sent)
    verify("`quipu read`", read, sent)
    return f"{2 * sent:,} words counted exactly, through {NODES} kills each of a node and the job"


def verify(reader: str, values: list[bytes], sent: int) -> None:
    """The counts of each word must go up by one, from 1 to how often it was sent."""
    counts: Counter[bytes | None] = Counter()
    for value in values:
        word, count = value.split()
        if int(count) != counts[word] + 1:
            raise Failed(f"{reader} got `{value.decode()}` after a count of {counts[word]}")
        counts[word] += 1
    for record in itertools.islice(records.numbered(), sent):
        counts.subtract([record.key, record.value])
    if wrong := [(word, excess) for word, excess in counts.items() if excess]:
        raise Failed(f"{reader} got {len(wrong)} wrong totals; some differences: {wrong[:5]}")


if __name__ == "__main__":
    sys.exit(suite.main("Word count", __doc__, list(JOBS), prepare))
