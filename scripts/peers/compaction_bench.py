"""What compaction costs on three nodes: disk, a new replica, time, others' latency, and memory.

    make bench-compaction BINARIES=target/release
    make bench-compaction BINARIES=target/release ARGS="--scale 0.02 --parts speed latency"

Each part has a new cluster. Topics have one partition with three replicas, and random values.
Sizes of records count keys and values only.

A compaction is timed from the cleaner's first reads, so the wait for its next look does not count.
Quipu's end is in the cleaner's debug log, because the counter of passes does not say how far they
got. Kafka's is in the brokers' checkpoint files. Kafka compacts on all three brokers, from the page
cache; Quipu compacts on the leader, from the disk, and replicates what stays.
"""

import argparse
import os
import re
import signal
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from dataclasses import dataclass
from http.client import HTTPConnection
from pathlib import Path

from kafka import TOPIC, VERSION, WARMUP_SECONDS_MIN, Brokers, Kafka, Tools
from processes import SERVERS, Failed, Servers, free_ports, numbers, run, usage
from quipu_for_kafka import QuipuForKafka
from stall_probe import Stalls, probing
from workload import SMALL_BYTES, SMALL_PACE, percentiles

KEY_BYTES = 8
RECORD_BYTES = 1_000
TINY_RECORD_BYTES = 16
COMPACT = ("cleanup.policy=compact", "max.compaction.lag.ms=1")

# The load pauses while the cleaner is this far behind, so that three nodes stay below 30 GB.
BEHIND_RECORDS_MAX = 4_000_000
STEP_RECORDS = 1_000_000

# As in node/storage/src/segments/gc.rs. A file does not show whether it is spare.
# Files grow in steps, so a segment of 64 MiB takes 66.
SPARE_BYTES_MAX = 2 * 66 * 2**20
# A little more than the default of `scrub.bytes.per.second`.
SCRUBBED_RECORDS_PER_S = 25_000
# The latency target, as a multiple of the p99 alone.
TARGET_FACTOR = 1.5

# A server that has read or written less than this is idle.
IDLE_BYTES_MAX = 1_000_000
SETTLE_SECONDS = 5
POLL_SECONDS = 0.02
WAIT_SECONDS_MAX = 600

LOG_LEVEL = "info,node_replica::partition::cleaner=debug"
PASS = re.compile(r"compacted_end: (\d+).*copied_bytes: (\d+)")


def main() -> int:
    parts = {part.__name__: part for part in (disk, speed, kafka, latency, target, memory)}
    parser = argparse.ArgumentParser(prog="bench-compaction", description=__doc__.split("\n")[0])
    add = parser.add_argument
    add("binaries", type=Path, help="the folder of quipud and quipu")
    add("--parts", nargs="+", choices=parts, default=parts, help="`disk` has the new replica [all]")
    add("--gigabytes", type=float, default=10, help="of updates for `disk` [%(default)s]")
    add("--dirty-gigabytes", type=float, default=2, help="of a timed compaction [%(default)s]")
    add("--keys", type=int, default=100_000, help="that are updated [%(default)s]")
    add("--memory-keys", type=int, default=20_000_000, help="for `memory` [%(default)s]")
    add("--scale", type=float, default=1, help="multiplies these four sizes [%(default)s]")
    add("--seconds", type=int, default=15, help="of latency alone and in a scrub [%(default)s]")
    add("--below", type=Path, help="a folder on the disk to measure [temporary files]")
    arguments = parser.parse_args()
    plan = Plan(
        binaries=arguments.binaries.resolve(),
        below=arguments.below,
        records=round(arguments.scale * arguments.gigabytes * 1e9 / RECORD_BYTES),
        dirty_records=round(arguments.scale * arguments.dirty_gigabytes * 1e9 / RECORD_BYTES),
        keys=round(arguments.scale * arguments.keys),
        memory_keys=round(arguments.scale * arguments.memory_keys),
        seconds=arguments.seconds,
    )
    if min(plan.keys, plan.memory_keys, plan.seconds) < 1:
        parser.error("keys and seconds must be at least 1")
    if min(plan.records, plan.dirty_records) < max(plan.keys, 10_000):
        parser.error("the updates must be at least 10 MB, and 1 kB for each key")
    # So that the servers are stopped then too.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    os.environ["QUIPUD_LOG_LEVEL"] = LOG_LEVEL
    print(f"Kafka {VERSION}, {os.cpu_count()} processors, load average {os.getloadavg()[0]:.1f}.")
    print("\n| what | measured |\n|---|---|", flush=True)
    try:
        for name in arguments.parts:
            parts[name](plan)
    except Failed as reason:
        print(f"error: {reason}", file=sys.stderr)
        return 1
    return 0


@dataclass(frozen=True)
class Plan:
    binaries: Path
    below: Path | None
    records: int
    dirty_records: int
    keys: int
    memory_keys: int
    seconds: int

    @contextmanager
    def running(self, system: Brokers) -> Iterator[tuple[Servers, Tools]]:
        # The unsynced writes of the part before must not slow this one down.
        os.sync()
        with (
            tempfile.TemporaryDirectory(prefix="quipu-peers-", dir=self.below) as folder,
            system.running(Path(folder).resolve(), SMALL_BYTES) as started,
        ):
            yield started

    @contextmanager
    def cluster(self) -> Iterator[tuple[Cluster, Tools]]:
        system = QuipuForKafka(self.binaries / "quipu")
        with self.running(system) as (servers, tools):
            cluster = Cluster(self.binaries, system, servers)
            # The balancer would give each leadership back to the preferred node.
            cluster.quipu("cluster", "set", "balance=off")
            cluster.create(TOPIC)
            yield cluster, tools


@dataclass(frozen=True)
class Cluster:
    """Nodes of Quipu. Node 1 leads all topics, of which only `TOPIC` is compacted."""

    binaries: Path
    system: QuipuForKafka
    servers: Servers

    def quipu(self, *words: object) -> str:
        return run([self.binaries / "quipu", "--nodes", self.system.joined, *words])

    def create(self, topic: str) -> None:
        self.quipu("topic", "create", topic, "--replication", SERVERS)
        self.quipu("partition", "move-leader", topic, 0, "--to", 1)

    def passes(self) -> list[tuple[int, int]]:
        """For each finished pass, the end of what is compacted and the bytes left in the log."""
        logs = [file.read_text() for file in sorted(self.servers.folder.glob("server-*.log"))]
        if any(PASS.search(log) for log in logs[1:]):
            raise Failed("the leader has changed")
        return [(int(end), int(copied)) for end, copied in PASS.findall(logs[0])]

    def compacted(self, end: int) -> float:
        return wait(self.servers, "a pass", lambda: max(self.passes(), default=(0, 0))[0] >= end)

    def purged(self, end: int) -> float:
        return wait(self.servers, "the second pass", lambda: (end, 0) in self.passes())

    def disk_bytes(self, node: int) -> int:
        total = 0
        for file in (self.servers.folder / f"data-{node}").rglob("*"):
            with suppress(FileNotFoundError):
                total += file.stat().st_blocks * 512
        return total

    def unused_bytes(self, node: int) -> int:
        """The end of the newest segment. Its start can have living records."""
        newest = max(self.servers.folder.glob(f"data-{node}/segments/*.seg"))
        printed = run([self.binaries / "quipud", "--print-segment", newest])
        used = int(re.findall(r"bytes (\d+), damaged", printed)[-1])
        return max(0, newest.stat().st_blocks * 512 - used)

    def settle(self) -> None:
        """Waits until the nodes neither write nor delete."""
        for _ in range(WAIT_SECONDS_MAX // SETTLE_SECONDS):
            before = self._activity()
            time.sleep(SETTLE_SECONDS)
            pairs = zip(before, self._activity(), strict=True)
            if all(abs(new - old) < IDLE_BYTES_MAX for old, new in pairs):
                return
        raise Failed(f"the disks have not settled after {WAIT_SECONDS_MAX} s")

    def scrubbed_bytes(self) -> int:
        port = self.system.metrics_ports[0]
        with closing(HTTPConnection("127.0.0.1", port, timeout=WAIT_SECONDS_MAX)) as connection:
            connection.request("GET", "/metrics")
            text = connection.getresponse().read().decode()
        return int(re.findall(r"^quipu_scrubbed_bytes_total (\d+)", text, re.M)[0])

    def _activity(self) -> list[int]:
        return [self.servers.usage().written_bytes, *map(self.disk_bytes, range(1, SERVERS + 1))]


def disk(plan: Plan) -> None:
    living = plan.keys * RECORD_BYTES

    def size(count: int) -> str:
        return f"{mb(count)}, {count / living:.2f} times the living bytes"

    with plan.cluster() as (cluster, tools):
        tools.ask("set", "cleanup.policy=compact", "segment.bytes=67108864")
        began = time.monotonic()
        for start in range(0, plan.records, STEP_RECORDS):
            cluster.compacted(start - BEHIND_RECORDS_MAX)
            update(tools, range(start, min(start + STEP_RECORDS, plan.records)), plan.keys)
        tools.ask("set", *COMPACT)
        took = cluster.purged(plan.records) - began
        cluster.settle()
        check_count(tools, plan.keys)
        row(
            f"{mb(plan.records * RECORD_BYTES)} of updates",
            f"{took:.0f} s, {len(cluster.passes())} passes; {plan.keys:,} records, {mb(living)}",
        )
        node = max(range(1, SERVERS + 1), key=cluster.disk_bytes)
        whole = cluster.disk_bytes(node)
        row("disk of the fullest node", size(whole))
        rest = whole - SPARE_BYTES_MAX - cluster.unused_bytes(node)
        row(
            "without two spare segments (assumed) and the unused end of the newest",
            size(rest) if rest >= living else "the node has fewer spare segments",
        )

        servers, address = cluster.servers, f"127.0.0.1:{free_ports(1)[0]}"
        command = [plan.binaries / "quipud", "--node-id", 4, "--join", cluster.system.joined]
        servers.start([*command, "--listen", address, "--data-dir", servers.folder / "data-4"])
        wait(servers, "node 4", lambda: address in cluster.quipu("node", "ls"))
        cluster.settle()
        before, began = usage(servers.pid(4)), time.monotonic()
        cluster.quipu("partition", "move", TOPIC, 0, "--to", "1,2,4")
        row("new replica: `quipu partition move`", f"{time.monotonic() - began:.1f} s")
        cluster.settle()
        row("its node writes", size(usage(servers.pid(4)).written_bytes - before.written_bytes))
        row("its node stores", size(cluster.disk_bytes(4)))


def speed(plan: Plan) -> None:
    with plan.cluster() as (cluster, tools):
        update(tools, range(plan.dirty_records), plan.keys)
        cluster.settle()
        began = begin_compaction(cluster.servers, tools)
        row("Quipu compacts", rate(plan, cluster.compacted(plan.dirty_records) - began))
        row("with the second pass", rate(plan, cluster.purged(plan.dirty_records) - began))
        check_count(tools, plan.keys)


def kafka(plan: Plan) -> None:
    system = Kafka(synced=False, settings="log.cleaner.backoff.ms=20\n")
    with plan.running(system) as (servers, tools):
        with tools.for_topic("warmup", SMALL_BYTES) as warmup:
            compact_on_kafka(plan, servers, warmup, "warmup")
        seconds = compact_on_kafka(plan, servers, tools, TOPIC)
        row("Kafka compacts, on all brokers, after a warm-up", rate(plan, seconds))


def compact_on_kafka(plan: Plan, servers: Servers, tools: Tools, topic: str) -> float:
    tools.ask("create", 1, "file.delete.delay.ms=0")
    update(tools, range(plan.dirty_records), plan.keys)
    # Kafka leaves out the active segment. One more record rolls it, once all know the setting.
    tools.ask("set", "segment.ms=1000")
    time.sleep(2)
    update(tools, range(1), plan.keys)
    os.sync()
    line = f"{topic} 0 {plan.dirty_records}\n"

    def is_compacted() -> bool:
        files = servers.folder.glob("data-*/cleaner-offset-checkpoint")
        return sum(line in file.read_text() for file in files) == SERVERS

    began = begin_compaction(servers, tools)
    seconds = wait(servers, "Kafka's cleaners", is_compacted) - began
    check_count(tools, plan.keys + 1)
    return seconds


def latency(plan: Plan, has_target: bool = False) -> None:
    with plan.cluster() as (cluster, tools), tools.for_topic("small", SMALL_BYTES) as small:
        update(tools, range(plan.dirty_records), plan.keys)
        cluster.create("small")
        # With these records one scrub lasts for its whole measurement.
        update(small, range(plan.seconds * SCRUBBED_RECORDS_PER_S), plan.keys)
        cluster.settle()
        small.ask("probe", SMALL_PACE, SMALL_BYTES)

        def p99_ms(start: float, seconds: float) -> float:
            span = (round(at * 1e9) for at in (start, start + seconds))
            return float(percentiles(small.ask("probed", *span))["p99_ms"])

        with probing(cluster.servers.folder) as stalls:
            alone = p99_ms(time.monotonic() + max(plan.seconds, WARMUP_SECONDS_MIN), plan.seconds)
        row(f"p99 of {SMALL_PACE} appends/s to another topic of that leader", f"{alone:.1f} ms")
        sync_row(stalls)
        if has_target:
            setting = f"latency.p99={max(1, int(TARGET_FACTOR * alone))}ms"
            cluster.quipu("topic", "set", "small", setting)
            row("that topic gets a target", setting)

        began = begin_compaction(cluster.servers, tools)
        with probing(cluster.servers.folder) as stalls:
            passed = cluster.compacted(plan.dirty_records)
        freed = cluster.purged(plan.dirty_records) + SETTLE_SECONDS
        for what, end in ("while it compacts", passed), ("and then frees the files", freed):
            ms = p99_ms(began, end - began)
            row(f"{what}, {end - began:.1f} s", f"{ms:.1f} ms, {ms / alone:.2f} times")
            if end == passed:
                sync_row(stalls)
        if has_target:
            return

        time.sleep(SETTLE_SECONDS)
        cluster.quipu("cluster", "set", "scrub.interval.ms=1000")
        began = wait(cluster.servers, "a scrub", lambda: cluster.scrubbed_bytes() > 0)
        with probing(cluster.servers.folder) as stalls:
            ms = p99_ms(began, plan.seconds)
        pace = cluster.scrubbed_bytes() / (time.monotonic() - began)
        row(f"while each node scrubs {mb(pace)}/s", f"{ms:.1f} ms, {ms / alone:.2f} times")
        sync_row(stalls)


def sync_row(stalls: Stalls) -> None:
    """Shows whether the disk or the host was slow meanwhile."""
    figures = stalls.figures()
    paused = f", host paused {figures['paused_percent']:.1f} %" if stalls.lateness_seconds else ""
    row("a sync beside the nodes meanwhile: p99", f"{figures.get('disk_p99_ms', 0):.1f} ms{paused}")


def target(plan: Plan) -> None:
    latency(plan, has_target=True)


def memory(plan: Plan) -> None:
    with plan.cluster() as (cluster, tools):
        update(tools, range(plan.memory_keys), plan.memory_keys, TINY_RECORD_BYTES)
        cluster.settle()
        leader = Path("/proc") / str(cluster.servers.pid(1))
        # Resets VmHWM, which unlike samples misses no short peak.
        (leader / "clear_refs").write_text("5")
        before, began = numbers(leader / "status")["VmRSS"] * 1024, time.monotonic()
        tools.ask("set", *COMPACT)
        took = cluster.purged(plan.memory_keys) - began
        more = numbers(leader / "status")["VmHWM"] * 1024 - before
        row(
            f"leader's peak memory for {plan.memory_keys:,} keys",
            f"{mb(more)} above {mb(before)}; {took:.0f} s, {len(cluster.passes())} passes",
        )
        check_count(tools, plan.memory_keys)


def update(tools: Tools, records: range, keys: int, record_bytes: int = RECORD_BYTES) -> None:
    tools.ask("update", records.start, records.stop, keys, record_bytes - KEY_BYTES)


def check_count(tools: Tools, expected: int) -> None:
    count = int(tools.ask("living").split()[-1])
    if count != expected:
        raise Failed(f"{count:,} records were read instead of {expected:,}")


def begin_compaction(servers: Servers, tools: Tools) -> float:
    """Switches the policy, and returns the time when a server began to read."""

    def read_bytes() -> int:
        pids = map(servers.pid, range(1, SERVERS + 1))
        return sum(numbers(Path(f"/proc/{pid}/io"))["rchar"] for pid in pids)

    idle = read_bytes() + IDLE_BYTES_MAX
    tools.ask("set", *COMPACT)
    return wait(servers, "the cleaner's reads", lambda: read_bytes() > idle)


def wait(servers: Servers, what: str, has_come: Callable[[], bool]) -> float:
    """Returns the time when it has come."""
    deadline = time.monotonic() + WAIT_SECONDS_MAX
    while not has_come():
        # Fails if a server has ended.
        servers.usage()
        if time.monotonic() > deadline:
            raise Failed(f"still waiting for {what} after {WAIT_SECONDS_MAX} s")
        time.sleep(POLL_SECONDS)
    return time.monotonic()


def rate(plan: Plan, seconds: float) -> str:
    dirty = plan.dirty_records * RECORD_BYTES
    return f"{mb(dirty / seconds)}/s: {mb(dirty)} in {seconds:.2f} s"


def mb(count: float) -> str:
    return f"{count / 1e6:,.0f} MB"


def row(what: str, measured: str) -> None:
    print(f"| {what} | {measured} |", flush=True)


if __name__ == "__main__":
    sys.exit(main())
