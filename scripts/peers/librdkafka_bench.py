"""librdkafka's latency on three nodes of Quipu, with few and with many partitions.

    python3 -B scripts/peers/librdkafka_bench.py target/dist

One producer with its default settings sends each record to the next partition, on a schedule.
The latency runs from when a record was due to its delivery report. The round trip is librdkafka's
own statistic, the median over the nodes.
"""

import argparse
import importlib
import json
import signal
import statistics
import sys
import tempfile
import time
from functools import partial
from itertools import product
from pathlib import Path
from typing import Any

from processes import SERVERS, Failed, Servers, free_ports, run
from quipu_for_kafka import QuipuForKafka
from software import installed
from workload import SMALL_BYTES

PACKAGE = "confluent-kafka==2.16.2"
PARTITIONS = (10, 1_000)
RATE = 5_000
WARMUP_SECONDS = 2
FLUSH_SECONDS = 60


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.split("\n")[0])
    parser.add_argument("binaries", type=Path, help="the folder of quipud and quipu")
    parser.add_argument("--seconds", type=int, default=5, help="of each run [%(default)s]")
    parser.add_argument("--repeat", type=int, default=3, help="rounds [%(default)s]")
    arguments = parser.parse_args()
    if min(arguments.seconds, arguments.repeat) < 1:
        parser.error("--seconds and --repeat must be at least 1")
    # So that the servers are stopped then too.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    sys.path.append(str(installed(f"{PACKAGE}-{sys.implementation.cache_tag}", install)))

    quipu = arguments.binaries.resolve() / "quipu"
    system, ports = QuipuForKafka(quipu), free_ports(3 * SERVERS)
    addresses = ",".join(f"127.0.0.1:{port}" for port in ports[:SERVERS])
    cases = list(product((False, True), PARTITIONS))
    with tempfile.TemporaryDirectory() as folder, Servers(Path(folder)) as servers:
        system.start(servers, ports)
        for count in PARTITIONS:
            run([quipu, "--nodes", system.joined, "topic", "create", topic(count), "-p", count])
        rounds = [
            [measure(addresses, *case, arguments.seconds) for case in cases]
            for _ in range(arguments.repeat)
        ]
    print("| idempotent | partitions | p50 | round trip |\n|---|---|---|---|")
    for (is_idempotent, count), runs in zip(cases, zip(*rounds, strict=True), strict=True):
        p50, round_trip = map(statistics.median, zip(*runs, strict=True))
        print(f"| {is_idempotent} | {count:,} | {p50:.1f} ms | {round_trip:.1f} ms |")


def install(folder: Path) -> None:
    run([sys.executable, "-m", "pip", "install", PACKAGE, "--target", folder])


def topic(partitions: int) -> str:
    return f"of-{partitions}"


def measure(
    addresses: str, is_idempotent: bool, partitions: int, seconds: int
) -> tuple[float, float]:
    """Returns the median latency and the round trip, in ms."""
    reports: list[str] = []
    settings = {
        "bootstrap.servers": addresses,
        "enable.idempotence": is_idempotent,
        "statistics.interval.ms": 1_000,
        "stats_cb": reports.append,
    }
    producer = importlib.import_module("confluent_kafka").Producer(settings)
    took: list[float] = []

    def note(due: float, error: object, _record: object) -> None:
        if error is not None:
            raise Failed(f"a record was not delivered: {error}")
        took.append(time.monotonic() - due)

    began = time.monotonic()
    for number in range(RATE * (WARMUP_SECONDS + seconds)):
        due = began + number / RATE
        while time.monotonic() < due:
            producer.poll(0.001)
        on_delivery = partial(note, due) if number >= RATE * WARMUP_SECONDS else None
        producer.produce(
            topic(partitions),
            bytes(SMALL_BYTES),
            partition=number % partitions,
            on_delivery=on_delivery,
        )
    producer.poll(0)
    brokers: list[dict[str, Any]] = list(json.loads(reports[-1])["brokers"].values())
    if producer.flush(FLUSH_SECONDS) > 0:
        raise Failed(f"records are still not delivered after {FLUSH_SECONDS} s")
    round_trips_us = [broker["rtt"]["p50"] for broker in brokers if broker["rtt"]["cnt"] > 10]
    return statistics.median(took) * 1e3, statistics.median(round_trips_us) / 1e3


if __name__ == "__main__":
    try:
        main()
    except Failed as reason:
        sys.exit(f"error: {reason}")
