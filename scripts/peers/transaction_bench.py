"""Transactions of Kafka's Java client on three nodes of Quipu and of Kafka, synced and not.

    make bench-transactions BINARIES=target/release

A transaction has 10 records of 100 B, for both partitions of one topic. First 16 producers commit
as fast as they can. Then one does, and the latency runs from its call of `commitTransaction`, with
the records flushed, until a `read_committed` consumer has all 10.

On two cores Kafka still gets faster after the default warm-up. Raise `--warmup` until both of its
rates agree.
"""

import argparse
import os
import signal
import sys
import tempfile
from pathlib import Path

from kafka import VERSION, Brokers, Kafka
from processes import Failed
from quipu_for_kafka import QuipuForKafka
from workload import Times

PARTITIONS = 2
RECORD_BYTES = 100

# The load before it has warmed up all but the consumer's code.
LATENCY_WARMUP_SECONDS = 5

HEADING = """\
| system | transactions/s | at the end of the warm-up | commit to consumer, p50 | p99 |
|---|---|---|---|---|"""


def main() -> int:
    parser = argparse.ArgumentParser(prog="bench-transactions", description=__doc__.split("\n")[0])
    add = parser.add_argument
    add("binaries", type=Path, help="the folder of quipud and quipu")
    add("--warmup", type=int, default=60, help="seconds of load before measuring [%(default)s]")
    add("--seconds", type=int, default=12, help="seconds of each measurement [%(default)s]")
    add("--below", type=Path, help="a folder on the disk to measure [temporary files]")
    arguments = parser.parse_args()
    if not 1 <= arguments.seconds <= arguments.warmup:
        parser.error("--seconds must be from 1 to --warmup")
    # So that the servers are stopped then too.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    times = Times(arguments.warmup, arguments.seconds, records=0)
    print(f"Kafka {VERSION}, {os.cpu_count()} processors, load average {os.getloadavg()[0]:.1f}.")
    print(f"{times.seconds} s of each after a warm-up of {times.warmup} s.\n\n{HEADING}")
    try:
        quipu = QuipuForKafka(arguments.binaries.resolve() / "quipu")
        for system in quipu, Kafka(synced=True), Kafka(synced=False):
            print(f"| {system.name} | {measure(system, times, arguments.below)} |", flush=True)
    except Failed as reason:
        print(f"error: {reason}", file=sys.stderr)
        return 1
    return 0


def measure(system: Brokers, times: Times, below: Path | None) -> str:
    """Returns the cells of one row."""
    # The unsynced writes of the system before must not slow this one down.
    os.sync()
    with (
        tempfile.TemporaryDirectory(prefix="quipu-peers-", dir=below) as folder,
        system.running(Path(folder).resolve(), RECORD_BYTES) as (servers, tools),
    ):
        tools.ask("create", PARTITIONS)
        before, rate = tools.transactions(times)
        took = tools.latencies("visible", Times(LATENCY_WARMUP_SECONDS, times.seconds, records=0))
        # Fails if a server has ended.
        servers.usage()
    return f"{rate:,.0f} | {before:,.0f} | {took['p50_ms']:.1f} ms | {took['p99_ms']:.1f} ms"


if __name__ == "__main__":
    sys.exit(main())
