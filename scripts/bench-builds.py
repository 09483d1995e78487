"""Compares builds in turns, and prints a table with a column for each.

    python3 scripts/bench-builds.py target/dist OTHER/target/dist

Each folder has quipu and quipud. A round takes about five minutes for each build.
"""

import argparse
import json
import os
import statistics
import subprocess
import sys
import time
from collections import defaultdict
from pathlib import Path

SPAN = "--warmup 1 --seconds 3"
ENDS = f"read {SPAN} --mode ends"
LINEARIZABLE = f"{ENDS} --level linearizable"
RATE, MEMORY = "records_per_s", "rss_bytes_max"
# The arguments of `quipu bench`, and the name of each figure that is shown.
BENCHES = {
    f"append {SPAN}": {RATE: "1 KiB, records/s", MEMORY: "memory of a node meanwhile, MB"},
    f"append {SPAN} -p 16": {RATE: "1 KiB, 16 partitions, records/s"},
    f"append {SPAN} -p 16 --record-bytes 100": {RATE: "100 B, 16 partitions, records/s"},
    f"append {SPAN} --payload flights --compression zstd": {RATE: "JSON of 430 B, zstd, records/s"},
    f"read {SPAN} --record-bytes 100": {RATE: "one reader from the start, records/s"},
    f"{LINEARIZABLE} --readers 16": {"reads_per_s": "linearizable reads/s, 16 clients"},
    f"{LINEARIZABLE} --readers 64": {"reads_per_s": "linearizable reads/s, 64 clients"},
    f"{ENDS} --readers 16 --level committed": {"reads_per_s": "`committed` reads/s, 16 clients"},
    f"read {SPAN} --mode tail --readers 100 --rate 2000": {
        "server_cpu_s_per_million": "100 readers follow 2,000 records/s: CPU-s per million",
    },
    "failover -p 64 --rounds 4": {
        "p50_ms": "leader killed, 64 partitions: appends resume, p50, ms",
        "p99_ms": "the same, p99",
    },
    "failover -p 64 --rounds 4 --fault pause": {
        "p50_ms": "leader hangs: p50, ms",
        "p99_ms": "the same, p99",
    },
    "failover -p 1000 --rounds 1 --every-ms 1000": {
        "max_ms": "node killed, 1,000 partitions with an append a second: all resume, ms",
    },
    "idle -p 1000 --settle 7 --seconds 4": {
        "rss_bytes_empty": "memory of an empty node, MB",
        MEMORY: "memory with 1,000 idle partitions, MB",
        "cpu_per_node": "their part of a processor, %",
        "p99_ms": "first append to one, p99, ms",
    },
    "groups --rounds 3 --settle 7 --seconds 4": {
        "unmoved_pause_p99_ms": "a consumer group changes: partitions that stay wait, p99, ms",
        "leave_pause_max_ms": "those of a member that leaves, at most",
        "crash_pause_max_ms": "those of a member that dies (session of 3 s), at most",
        "commits_per_s": "offset commits/s",
        "cpu_all_nodes_idle_groups": "1,000 idle groups: % of a processor, all nodes",
    },
    "operate --rounds 1": {
        "steady_stall_p99_ms": "1 GiB, 5,000 appends/s to 64 partitions: longest wait, p99, ms",
        "restart_stall_p99_ms": "the same while nodes restart",
        "restart_s": "restarting a node, s",
        "add_s": "adding a node, s",
        "remove_s": "removing it, s",
        "rate_kept": "worst second meanwhile, % of the rate",
    },
}


def measure(build: Path, bench: str) -> dict:
    """Ends the program if any record fails."""
    # A disk that frees the blocks of the run before would stall this one.
    os.sync()
    time.sleep(1)
    command = [build.resolve() / "quipu", "bench", *bench.split(), "-o", "json"]
    try:
        return json.loads(subprocess.check_output(command, timeout=1800))["figures"]
    except (OSError, subprocess.SubprocessError) as error:
        sys.exit(f"error: {error}")


def number(key: str, value: float) -> str:
    scale = 1e-6 if key.startswith("rss_") else 100 if key.startswith(("cpu_", "rate_")) else 1
    return f"{float(f'{value * scale:.3g}'):,.10g}"


def cell(key: str, runs: list[dict]) -> str:
    values = [run[key]["median"] for run in runs if run.get(key)]
    if not values:
        return "-"
    median, least, most = (number(key, pick(values)) for pick in (statistics.median, min, max))
    return f"{median} ({least} to {most})" if len(values) > 1 else median


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("builds", nargs="+", type=Path)
    parser.add_argument("--repeat", type=int, default=3, choices=range(1, 100), metavar="N")
    parser.add_argument("--only", action="append", help="only benches with this in their arguments")
    arguments = parser.parse_args()
    builds = list(enumerate(arguments.builds))
    print("| what |", " | ".join(map(str, arguments.builds)), "|")
    print("|---" * (len(builds) + 1) + "|")
    for bench, names in BENCHES.items():
        if not any(part in bench for part in arguments.only or [""]):
            continue
        runs = defaultdict(list)
        for turn in range(arguments.repeat):
            for column, build in builds[:: -1 if turn % 2 else 1]:
                runs[column].append(measure(build, bench))
        for key, name in names.items():
            cells = (cell(key, runs[column]) for column, _ in builds)
            print(f"| {name} |", " | ".join(cells), "|", flush=True)


if __name__ == "__main__":
    main()
