"""Decisions over two tags on three nodes of Quipu and on three copies of PostgreSQL.

    make bench-tags BINARIES=target/release
    make bench-tags BINARIES=target/release ARGS="--scale 0.01 --systems postgres"

An event has a type, 100 bytes of data, and the tags of a random course and a random student. There
are so many of these that a command of the first round reads ten events on average. A command reads
the events of a course or a student, and appends one with both tags unless another has come.

A large store gets one round of commands unmeasured, and then the measured ones. The small store
would outgrow its size that way, so each of its rounds, also the unmeasured one, has a new topic.
PostgreSQL's side is in `postgres_tags.py`, and must first pass a check with many races.
"""

import argparse
import json
import os
import signal
import sys
import tempfile
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path
from statistics import median

from postgres_tags import check_races, tag_store
from processes import SERVERS, Failed, Servers, free_ports, numbers, run
from quipu_for_kafka import wait_for

CLIENTS = 16
SMALL_EVENTS = 10_000
# As in cluster/bench/src/tags.rs.
EVENTS_PER_TAG = 5

# A look at PostgreSQL's 40 processes takes some milliseconds from the measurement.
SAMPLE_SECONDS = 0.25

HEADING = """\
| system | events | commands/s | slowest and fastest round | servers' processor time a command \
| largest node's peak memory in the commands | in the whole run |
|---|---|---|---|---|---|---|"""


def main() -> int:
    systems = ("quipu", "postgres")
    parser = argparse.ArgumentParser(prog="bench-tags", description=__doc__.split("\n")[0])
    add = parser.add_argument
    add("binaries", type=Path, help="the folder of quipud and quipu")
    add("--systems", nargs="+", choices=systems, default=systems, help="to measure [both]")
    add("--events", type=int, default=10_000_000, help="of the large stores [%(default)s]")
    add("--scale", type=float, default=1, help="multiplies that size [%(default)s]")
    add("--commands", type=int, default=20_000, help="of each round [%(default)s]")
    add("--rounds", type=int, default=3, help="that are measured [%(default)s]")
    add("--below", type=Path, help="a folder on the disk to measure [temporary files]")
    arguments = parser.parse_args()
    plan = Plan(
        binaries=arguments.binaries.resolve(),
        below=arguments.below and arguments.below.resolve(),
        events=round(arguments.scale * arguments.events),
        commands=arguments.commands,
        rounds=arguments.rounds,
    )
    if plan.events < SMALL_EVENTS or plan.commands < CLIENTS or plan.rounds < 1:
        parser.error(f"it takes at least {SMALL_EVENTS} events, {CLIENTS} commands and one round")
    # So that the servers are stopped then too.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    print(f"{os.cpu_count()} processors, load average {os.getloadavg()[0]:.1f}.")
    print(f"{CLIENTS} clients; the median of {plan.rounds} rounds of {plan.commands:,} commands.")
    try:
        compare(
            plan,
            has_quipu="quipu" in arguments.systems,
            has_postgres="postgres" in arguments.systems,
        )
    except Failed as reason:
        print(f"error: {reason}", file=sys.stderr)
        return 1
    return 0


@dataclass(frozen=True)
class Plan:
    binaries: Path
    below: Path | None
    events: int
    commands: int
    rounds: int


@dataclass(frozen=True)
class Sample:
    at: float
    # Of all servers since their start.
    cpu_s: float
    # The peak of the largest server since the sample before, or 0 if memory is not watched.
    rss_bytes_max: int


@dataclass
class Result:
    """The measured rounds on stores of one size."""

    rates: list[float] = field(default_factory=list)
    cpu_s: float = 0
    commands_rss_bytes_max: int = 0
    run_rss_bytes_max: int = 0

    def add(self, rates: list[float], commands: int, samples: list[Sample]) -> None:
        """Adds rounds that followed each other, and ended at the last sample."""
        start = samples[-1].at - sum(commands / rate for rate in rates)
        before = [samples[0], *(sample for sample in samples if sample.at <= start)][-1]
        during = [sample for sample in samples if sample.at > before.at]
        part = max(0, start - before.at) / (during[0].at - before.at)
        self.rates += rates
        self.cpu_s += samples[-1].cpu_s - before.cpu_s - part * (during[0].cpu_s - before.cpu_s)
        self.commands_rss_bytes_max = max(self.commands_rss_bytes_max, peak(during))
        self.run_rss_bytes_max = max(self.run_rss_bytes_max, peak(samples))


def compare(plan: Plan, *, has_quipu: bool, has_postgres: bool) -> None:
    def row(system: str, events: int, result: Result) -> float:
        rates, peaks = result.rates, (result.commands_rss_bytes_max, result.run_rss_bytes_max)
        cells = [system, f"{events:,}", f"{median(rates):,.0f}"]
        cells += [f"{min(rates):,.0f} to {max(rates):,.0f}"]
        cells += [f"{result.cpu_s / (len(rates) * plan.commands) * 1e6:,.0f} µs"]
        cells += [f"{size / 1e6:,.0f} MB" if size else "" for size in peaks]
        print(f"| {' | '.join(cells)} |", flush=True)
        return median(rates)

    if has_postgres:
        print(check_races(CLIENTS, plan.below))
    print(f"\n{HEADING}", flush=True)
    others = {}
    if has_quipu:
        small = row("Quipu", SMALL_EVENTS, quipu_small(plan))
        large = row("Quipu", plan.events, quipu_large(plan))
        others[f"Quipu with {SMALL_EVENTS:,} events"] = small
    if has_postgres:
        others["PostgreSQL"] = row("PostgreSQL", plan.events, postgres(plan))
    if has_quipu:
        print(f"\n| Quipu with {plan.events:,} events, against | ratio |\n|---|---|")
        for name, rate in reversed(others.items()):
            print(f"| {name} | {large / rate:.2f} × |")


def quipu_small(plan: Plan) -> Result:
    result = Result()
    with cluster(plan) as bench:
        for number in range(plan.rounds + 1):
            rates, samples = bench(f"--topic=small-{number}", f"--events={SMALL_EVENTS}")
            if number > 0:
                result.add(rates, plan.commands, samples)
            result.run_rss_bytes_max = max(result.run_rss_bytes_max, peak(samples))
    return result


def quipu_large(plan: Plan) -> Result:
    result = Result()
    with cluster(plan) as bench:
        rounds = ["--warmup-rounds=1", f"--repeat={plan.rounds}"]
        rates, samples = bench("--topic=large", f"--events={plan.events}", *rounds)
    result.add(rates, plan.commands, samples)
    return result


def postgres(plan: Plan) -> Result:
    result, tag_count = Result(), (plan.events + plan.commands // 2) // EVENTS_PER_TAG
    with tag_store(plan.events, tag_count, CLIENTS, plan.below) as store:
        with sampling(store.pids, has_memory=False) as samples:
            store.send((plan.rounds + 1) * plan.commands)
        result.add(store.rates(plan.commands, plan.rounds), plan.commands, samples)
    return result


@contextmanager
def cluster(plan: Plan) -> Iterator[Callable[..., tuple[list[float], list[Sample]]]]:
    """Starts the nodes. Yields a function that runs `quipu bench tags` there with further flags."""
    # The unsynced writes of the run before must not slow this one down.
    os.sync()
    ports = free_ports(SERVERS)
    addresses = [f"127.0.0.1:{port}" for port in ports]
    quipu = [plan.binaries / "quipu", "--nodes", ",".join(addresses)]
    run([*quipu, "bench", "tags", "--help"])
    with (
        tempfile.TemporaryDirectory(prefix="quipu-peers-", dir=plan.below) as folder,
        Servers(Path(folder)) as servers,
    ):
        for number, address in enumerate(addresses, 1):
            node = ["--node-id", number, "--listen", address, "--join", ",".join(addresses)]
            servers.start([plan.binaries / "quipud", *node, "--data-dir", f"{folder}/{number}"])
        for port in ports:
            wait_for(port)
        run([*quipu, "cluster", "init"])
        pids = [servers.pid(number) for number in range(1, SERVERS + 1)]

        def bench(*flags: str) -> tuple[list[float], list[Sample]]:
            load = [f"--commands={plan.commands}", f"--clients={CLIENTS}", "--output=json"]
            with sampling(lambda: pids, has_memory=True) as samples:
                report = run([*quipu, "bench", "tags", *flags, *load])
            # Fails if a server has ended.
            servers.usage()
            return [one["records_per_s"] for one in json.loads(report)["runs"]], samples

        yield bench


@contextmanager
def sampling(pids: Callable[[], list[int]], *, has_memory: bool) -> Iterator[list[Sample]]:
    """Samples processes from the start of the block to its end.

    The load does not say when its store is filled, so the rounds are found afterwards, by time.
    """
    samples: list[Sample] = []
    has_ended = threading.Event()

    def take() -> None:
        ticks = rss_bytes_max = 0
        for folder in (Path(f"/proc/{pid}") for pid in pids()):
            # One of PostgreSQL's may have ended. Its time then counts for its parent.
            with suppress(OSError, KeyError):
                # Fields 14 to 17: user and system time of the process, and of its ended children.
                ticks += sum(
                    map(int, (folder / "stat").read_text().rpartition(") ")[2].split()[11:15])
                )
                if has_memory:
                    rss_bytes_max = max(rss_bytes_max, numbers(folder / "status")["VmHWM"] * 1024)
                    # Resets VmHWM, which unlike VmRSS misses no short peak.
                    (folder / "clear_refs").write_text("5")
        samples.append(Sample(time.monotonic(), ticks / os.sysconf("SC_CLK_TCK"), rss_bytes_max))

    def repeat() -> None:
        while not has_ended.wait(SAMPLE_SECONDS):
            take()

    take()
    thread = threading.Thread(target=repeat)
    thread.start()
    try:
        yield samples
    finally:
        has_ended.set()
        thread.join()
    take()


def peak(samples: list[Sample]) -> int:
    return max(sample.rss_bytes_max for sample in samples)


if __name__ == "__main__":
    sys.exit(main())
