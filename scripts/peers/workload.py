"""What every system is asked to do, and the span in which a peer is measured.

A load tool of a peer only makes the load. What was appended is asked of the servers, at the begin
and the end of a span: the tools count what they were told to send, their own start included.
"""

from __future__ import annotations

import re
import time
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass, replace
from typing import Callable

from processes import Failed, Servers

PRODUCERS = 16
REPLICAS = 3

# Unbatched records that each producer has in flight: the deepest pipeline of Quipu's.
SINGLE_IN_FLIGHT = 32

# Aggregates that commands load, each of about ten events.
AGGREGATES = 20_000

# Records a second of a load that keeps to a schedule.
PACE = 2_000

# Beside the bulk producers: small records a second, their size, and Quipu's target for their p99.
SMALL_PACE = 500
SMALL_BYTES = 100
TARGET_MS = 20

# Bound of a load that is ended when it was measured: more than any disk takes.
RECORDS_PER_S_MAX = 10_000_000


@dataclass(frozen=True)
class Workload:
    """The kind is `append` (batches as the client forms them), `single` (each record its own
    append), `paced` (each its own append, by a schedule), `latency` (one record in flight),
    `read` (one reader, from the start), `mixed` (`paced` on one topic beside `append` on another),
    `targeted` (`mixed` with Quipu's `latency.p99`), `commands` (`clients` load an aggregate and
    append one event) or `http` (`commands` by the HTTP API). `spans` is how many times as long as
    the others it is measured. `paced` sends each record to the next of its partitions."""

    name: str
    kind: str
    record_bytes: int
    spans: int = 1
    rate: int = PACE
    partitions: int = 1
    clients: int = PRODUCERS


WORKLOADS = [
    Workload("commands, 16 clients", "commands", 100),
    Workload("commands, 256 clients", "commands", 100, clients=256),
    Workload("commands by HTTP, 16 clients", "http", 100),
    Workload("1 KiB, 16 producers", "append", 1024),
    Workload("100 B, 16 producers", "append", 100),
    Workload("1 KiB, 16 producers, unbatched", "single", 1024),
    Workload("100 B, 16 producers, unbatched", "single", 100),
    # Of so few records the slowest thousandth would be one wait for the disk.
    Workload(f"100 B, fixed rate of {PACE:,} records/s", "paced", 100, spans=5),
    Workload("100 B, one record in flight", "latency", 100),
    Workload("100 B, one reader from the start", "read", 100),
    Workload("5,000 records/s, 10 partitions", "paced", 100, rate=5_000, partitions=10),
    Workload("5,000 records/s, 1,000 partitions", "paced", 100, rate=5_000, partitions=1_000),
    Workload("mixed load, no target", "mixed", 1024),
    Workload(f"mixed load, target of {TARGET_MS} ms", "targeted", 1024),
]


@dataclass(frozen=True)
class Times:
    """Seconds before measuring and of measuring, and how many records there are to be read."""

    warmup: int
    seconds: int
    records: int

    def of(self, workload: Workload) -> Times:
        return replace(self, seconds=self.seconds * workload.spans)

    def records_max(self) -> int:
        """Of a load that shall not end before it was measured."""
        return (self.warmup + self.seconds) * RECORDS_PER_S_MAX


Figures = dict  # From the keys of `quipu bench -o json` to numbers.


def percentiles(output: str) -> Figures:
    """What a load of ours prints: lines like `p99_ms 1.25`."""
    return {name: float(ms) for name, ms in re.findall(r"^(p\d+_ms) ([\d.]+)$", output, re.M)}


def measure_appends(
    servers: Servers, count: Callable[[], int], workload: Workload, times: Times
) -> Figures:
    """While a load runs. `count` asks the servers how many records are committed."""
    time.sleep(times.warmup)
    first_at, first, before = time.monotonic(), count(), servers.usage()
    time.sleep(times.seconds)
    last_at, last, after = time.monotonic(), count(), servers.usage()
    records = last - first
    if records == 0:
        raise Failed("nothing was appended")
    written = after.written_bytes - before.written_bytes
    replicated = records * workload.record_bytes * REPLICAS
    return {
        "records_per_s": records / (last_at - first_at),
        "server_cpu_s_per_million": (after.cpu_s - before.cpu_s) * 1e6 / records,
        "rss_bytes_max": after.rss_bytes_max,
        "disk_bytes_per_byte_and_replica": written / replicated,
    }


def measure_mixed(bulk: Callable[[], Figures], small: Callable[[], Figures]) -> Figures:
    """`bulk` measures producers that already run; `small` appends beside them for as long."""
    alone = bulk()["records_per_s"]
    with ThreadPoolExecutor() as threads:
        measuring = threads.submit(bulk)
        latencies = small()
    beside = measuring.result()["records_per_s"]
    return {**latencies, "bulk_records_per_s": beside, "bulk_ratio": beside / alone}


def measure_reads(servers: Servers, read: Callable[[], float], times: Times) -> Figures:
    """`read` reads all records and returns the seconds it took. The first time does not count."""
    read()
    before = servers.usage()
    took = [read()]
    while sum(took) < times.seconds:
        took.append(read())
    after = servers.usage()
    records = times.records * len(took)
    return {
        "records_per_s": records / sum(took),
        "server_cpu_s_per_million": (after.cpu_s - before.cpu_s) * 1e6 / records,
        "rss_bytes_max": after.rss_bytes_max,
    }
