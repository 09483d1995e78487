"""Checks `quipu plan` against ten measured loads, none of which its calibration uses.

    make bench-plan BINARIES=target/release

Each load runs at its highest rate, and then for its latency at a share of that measured rate.
The exit code is 1 if a load misses an aim.
"""

import argparse
import json
import subprocess
import sys
import tempfile
from pathlib import Path
from statistics import median
from typing import Any, NamedTuple

# As in the plan's assumptions.
IN_FLIGHT = 512

AIMS = {"rate_max": 0.25, "p50_ms": 0.5, "p99_ms": None}

HEADING = """\
| append | partitions | readers | highest rate, records/s | at records/s | p50, ms | p99, ms |
|---|---|---|---|---|---|---|"""


class Load(NamedTuple):
    batch_records: int
    record_bytes: int
    partitions: int
    readers: int
    utilisation: float

    def flags(self) -> str:
        return (
            f"--batch-records {self.batch_records} --record-bytes {self.record_bytes} "
            f"--partitions {self.partitions} --readers {self.readers}"
        )


LOADS = [
    Load(1, 700, 1, 0, 0.1),
    Load(1, 300, 8, 1, 0.2),
    Load(1, 400, 32, 0, 0.4),
    Load(1, 600, 128, 0, 0.3),
    Load(1, 4096, 4, 0, 0.5),
    Load(5, 200, 64, 0, 0.3),
    Load(16, 400, 8, 1, 0.2),
    Load(200, 150, 4, 0, 0.6),
    Load(30, 1024, 2, 2, 0.4),
    Load(1, 32768, 4, 0, 0.3),
]


def main() -> int:
    parser = argparse.ArgumentParser(prog="bench-plan", description=__doc__.split("\n")[0])
    parser.add_argument("binaries", type=Path, help="the folder of quipud and quipu")
    parser.add_argument("--seconds", type=int, default=10, help="of each run [%(default)s]")
    arguments = parser.parse_args()
    quipu = arguments.binaries.resolve() / "quipu"
    calibrated = ask(quipu, "plan --rate 1")
    print(f"{json.dumps(calibrated['machine'])}\n\nMeasured (error of the plan):\n\n{HEADING}")
    errors: dict[str, list[float]] = {key: [] for key in AIMS}
    with tempfile.NamedTemporaryFile("w") as machine:
        print(json.dumps(calibrated), file=machine, flush=True)
        for load in LOADS:
            rate, measured = measure(quipu, load, arguments.seconds)
            command = f"plan --one-host --rate {rate} {load.flags()} --machine"
            plan = ask(quipu, command, machine.name)["plan"]
            cells = []
            for key, value in measured.items():
                error = (plan[key] or float("inf")) / value - 1
                errors[key].append(abs(error))
                cells.append(f"{value:,.{0 if value >= 100 else 1}f} ({error * 100:+.0f} %)")
            cells.insert(1, f"{rate:,}")
            shape = f"{load.batch_records} of {load.record_bytes:,} B | {load.partitions}"
            print(f"| {shape} | {load.readers} | {' | '.join(cells)} |", flush=True)
    print()
    for key, aim in AIMS.items():
        found = errors[key]
        met = f"; {sum(error <= aim for error in found)} loads within {aim:.0%}" if aim else ""
        print(f"error of {key}: median {median(found):.0%}, worst {max(found):.0%}{met}")
    return int(any(max(errors[key]) > aim for key, aim in AIMS.items() if aim))


def measure(quipu: Path, load: Load, seconds: int) -> tuple[int, dict[str, float]]:
    """Returns the rate at which latency was measured, and the figures by the plan's keys."""
    linger_ms = 0 if load.batch_records == 1 else 1000
    bench = f"bench append --warmup 1 --seconds {seconds} --linger-ms {linger_ms} {load.flags()}"
    producers = min(IN_FLIGHT // load.partitions, 16)
    in_flight = IN_FLIGHT // load.partitions // producers
    buffer = min(8 * IN_FLIGHT // producers * load.batch_records * load.record_bytes, 2**20)
    flags = f"--producers {producers} --in-flight {in_flight} --buffer-bytes {buffer}"
    full = ask(quipu, f"{bench} {flags}")["runs"][0]
    rate_max = full["records_per_s"]
    if load.readers:
        rate_max = min(rate_max, full["read_records_per_s"] / load.readers)
    rate = round(rate_max * load.utilisation)
    flags = f"--producers 1 --in-flight 32 --buffer-bytes 32MiB --rate {rate}"
    paced = ask(quipu, f"{bench} {flags}")["runs"][0]
    if full["failed"] or paced["failed"]:
        sys.exit(f"error: appends failed in `quipu {bench}`")
    return rate, {"rate_max": rate_max, "p50_ms": paced["p50_ms"], "p99_ms": paced["p99_ms"]}


def ask(quipu: Path, command: str, *paths: str) -> dict[str, Any]:
    """Ignores the exit code, because a plan with too little headroom is a prediction too."""
    words = [str(quipu), "-o", "json", *command.split(), *paths]
    ended = subprocess.run(words, capture_output=True, text=True, check=False)
    if not ended.stdout:
        sys.exit(f"quipu {command}\n{ended.stderr}")
    return dict(json.loads(ended.stdout))


if __name__ == "__main__":
    sys.exit(main())
