"""Tests and measures the backup and the tier against a real S3 server on loopback.

    python3 scripts/backup target/debug disaster
    python3 scripts/backup target/dist bench --gigabytes 5

The exit code is 0 if all worked, 1 if not, and 77 if SeaweedFS can't be installed.
"""

from __future__ import annotations

import argparse
import signal
import sys
import tempfile
from pathlib import Path

sys.dont_write_bytecode = True
sys.path += [str(Path(__file__).resolve().parents[1] / it) for it in ("clients", "peers")]

import bench
import disaster
import seaweed
from processes import Failed

SKIPPED = 77


def main() -> int:
    parser = argparse.ArgumentParser(prog="scripts/backup", description=__doc__.split("\n")[0])
    parser.add_argument("binaries", type=Path, help="the folder of quipud and quipu")
    commands = parser.add_subparsers(dest="command", required=True)
    add = commands.add_parser("disaster", help=disaster.__doc__).add_argument
    add("--outage", type=int, default=60, help="seconds without the S3 server [%(default)s]")
    add = commands.add_parser("bench", help="print the figures of docs/benchmarks.md").add_argument
    add("--parts", nargs="+", choices=bench.PARTS, default=bench.PARTS, help="[all]")
    add("--gigabytes", type=float, default=20, help="of the part `size` [%(default)s]")
    add("--seconds", type=int, default=15, help="of each measured load [%(default)s]")
    arguments = parser.parse_args()
    binaries = arguments.binaries.resolve()
    # So that the servers are stopped then too.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    try:
        weed = seaweed.install()
    except Failed as reason:
        print(f"SeaweedFS can't be installed: {reason}")
        return SKIPPED
    try:
        if arguments.command == "bench":
            plan = bench.Plan(binaries, weed, arguments.gigabytes, arguments.seconds)
            bench.run(plan, arguments.parts)
        else:
            with tempfile.TemporaryDirectory(prefix="quipu-backup-") as folder:
                disaster.run(binaries, weed, Path(folder), arguments.outage)
    except Failed as reason:
        print(f"failed: {reason}", file=sys.stderr)
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
