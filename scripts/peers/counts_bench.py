"""Counts the system calls, thread sleeps and processor time of three nodes for each operation.

    make bench-counts ARGS="OTHER-BUILD --load command"

It needs `perf` and the right to read tracepoints. Each load runs for a short and a long time, and
only the difference counts, which leaves out the start, the preparation and the warm-up.
"""

import argparse
import contextlib
import json
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from pathlib import Path

from processes import RUN_SECONDS_MAX, SERVERS, Failed, end, run
from report import number

APPEND = "append --linger-ms 0 --record-bytes 100 --warmup 1"
PARTITIONS = "--partitions 1000 --round-robin --buffer-bytes 32MiB"
LOADS = {
    "lone conditional append": "conditional",
    "command": "aggregates --aggregates 20000",
    "command by HTTP": "aggregates --aggregates 20000 --http",
    "unbatched append": f"{APPEND} --producers 16 --batch-records 1 --in-flight 32",
    "append at 2,000/s": f"{APPEND} --producers 1 --rate 2000",
    "append at 3,500/s, 1,000 partitions": f"{APPEND} --producers 1 --rate 3500 {PARTITIONS}",
    "append at 5,000/s, 1,000 partitions": f"{APPEND} --producers 1 --rate 5000 {PARTITIONS}",
    "linearizable read": "read --mode ends --level linearizable --readers 16 --warmup 1",
}
# perf's event for each column. A thread that is only preempted leaves in the state 0.
EVENTS = {
    "system calls": ["raw_syscalls:sys_enter"],
    "syncs": ["syscalls:sys_enter_fdatasync"],
    "futex": ["syscalls:sys_enter_futex"],
    "thread sleeps": ["sched:sched_switch", "--filter", "prev_state & 3"],
    "µs": ["task-clock"],
}
SHORT_SECONDS, LONG_SECONDS = 2, 8
START_SECONDS_MAX = 30
ATTACH_RETRIES = 5


def main() -> None:
    print_table(__doc__, "for one", list(EVENTS), per_operation)


def print_table(
    description: str, title: str, columns: list[str], measure: Callable[[Path, str], list[float]]
) -> None:
    """Measures each load with each build of the command line. The rate comes before `columns`."""
    parser = argparse.ArgumentParser(
        description=description, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("builds", nargs="+", type=Path, help="folders with quipu and quipud")
    known = "; ".join(LOADS)
    parser.add_argument("--load", default="", help=f"only the loads with this text, of: {known}")
    arguments = parser.parse_args()
    names = [name for name in LOADS if arguments.load in name]
    if not names:
        parser.error(f"no load has {arguments.load!r} in its name: {known}")
    for build in arguments.builds:
        if not all((build / program).is_file() for program in ("quipu", "quipud")):
            parser.error(f"{build} lacks quipu or quipud")
    run(["perf", "stat", *perf_events(), "true"])
    print(f"| {title} | build | operations/s | {' | '.join(columns)} |")
    print("|---" * (3 + len(columns)) + "|")
    for name in names:
        for build in arguments.builds:
            try:
                cells = " | ".join(map(number, measure(build, LOADS[name])))
            except Failed as failure:
                cells = str(failure).splitlines()[0]
            print(f"| {name} | {build.name} | {cells} |", flush=True)


def per_operation(build: Path, load: str) -> list[float]:
    """The rate of operations, and then the count of each event for one of them."""
    few, before = count(build, load, SHORT_SECONDS)
    many, after = count(build, load, LONG_SECONDS)
    counts = [(long - short) / (many - few) for short, long in zip(before, after, strict=True)]
    return [many / LONG_SECONDS, *counts]


def count(build: Path, load: str, seconds: int) -> tuple[float, list[float]]:
    """The operations of one run, and the events of its nodes."""
    rate, counted = observe(build, load, seconds, lambda _, nodes: attach_perf(nodes))
    rows = [line.split(";") for line in counted.splitlines() if ";" in line]
    microseconds = {"msec": 1e3, "ns": 1e-3}
    return rate * seconds, [float(row[0]) * microseconds.get(row[1], 1) for row in rows]


def observe[T](
    build: Path, load: str, seconds: int, observer: Callable[[str, list[str]], T]
) -> tuple[float, T]:
    """The rate of one run, and the result of `observer`, which gets the pids of load and nodes."""
    command = [str(build / "quipu"), "bench", *load.split(), f"--seconds={seconds}", "-ojson"]
    with tempfile.TemporaryFile() as output:
        bench = subprocess.Popen(command, stdout=output, stderr=subprocess.DEVNULL)
        try:
            observed = observer(str(bench.pid), nodes_of(bench))
            if bench.wait(RUN_SECONDS_MAX) != 0:
                raise Failed(f"quipu bench failed with {bench.returncode}")
        finally:
            bench.terminate()
            end(bench)
        output.seek(0)
        figures = json.load(output)["figures"]
    return (figures.get("reads_per_s") or figures["records_per_s"])["median"], observed


def attach_perf(pids: list[str]) -> str:
    """Counts until the processes end. perf fails if one of their threads ends while it attaches."""
    perf = ["perf", "stat", "-x;", "--log-fd=1", *perf_events(), "--pid", ",".join(pids)]
    for _ in range(ATTACH_RETRIES):
        with contextlib.suppress(Failed):
            return run(perf)
    return run(perf)


def nodes_of(bench: subprocess.Popen[bytes]) -> list[str]:
    """The process ids of the nodes, once the benchmark has started them."""
    deadline = time.monotonic() + START_SECONDS_MAX
    while time.monotonic() < deadline and bench.poll() is None:
        lists = Path(f"/proc/{bench.pid}/task").glob("*/children")
        children = [pid for file in lists for pid in file.read_text().split()]
        if len(nodes := [pid for pid in children if is_node(pid)]) == SERVERS:
            return nodes
        time.sleep(0.05)
    raise Failed("quipu bench has started no nodes")


def is_node(pid: str) -> bool:
    """The benchmark also runs `quipud --help`."""
    with contextlib.suppress(OSError):
        return b"--node-id" in Path(f"/proc/{pid}/cmdline").read_bytes()
    return False


def perf_events() -> list[str]:
    return [word for event in EVENTS.values() for word in ["-e", *event]]


if __name__ == "__main__":
    try:
        main()
    except Failed as error:
        sys.exit(str(error))
