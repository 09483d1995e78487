"""Tests and measures the backup and the tier against a real S3 server on loopback.

    python3 scripts/backup target/debug disaster
    python3 scripts/backup target/debug faults --seed 7
    python3 scripts/backup target/debug switch
    python3 scripts/backup target/debug upgrade --from OLD/target/debug
    python3 scripts/backup target/dist bench --gigabytes 5

The exit code is 0 if all worked, 1 if not, and 77 if SeaweedFS can't be installed.
"""

import argparse
import random
import shutil
import signal
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

sys.dont_write_bytecode = True
sys.path += [str(Path(__file__).resolve().parents[1] / it) for it in ("clients", "peers")]

import bench
import disaster
import faults
import seaweed
import switch
import upgrade
from processes import Failed

SKIPPED = 77


def main() -> int:
    parser = argparse.ArgumentParser(prog="scripts/backup", description=__doc__.split("\n")[0])
    parser.add_argument("binaries", type=Path, help="the folder of quipud and quipu")
    commands = parser.add_subparsers(dest="command", required=True)
    add = commands.add_parser("disaster", help=disaster.__doc__).add_argument
    add("--outage", type=int, default=60, help="seconds without the S3 server [%(default)s]")
    add = commands.add_parser("faults", help=faults.SUMMARY).add_argument
    add("--seed", type=int, default=random.randrange(10**6), help="of all choices [random]")
    commands.add_parser("switch", help=switch.__doc__)
    add = commands.add_parser("upgrade", help=upgrade.SUMMARY).add_argument
    add("--from", dest="old", type=Path, required=True, help="the folder of a build of level 9")
    add = commands.add_parser("bench", help="print the figures of docs/benchmarks.md").add_argument
    add("--parts", nargs="+", choices=bench.PARTS, default=bench.PARTS, help="[all]")
    add("--gigabytes", type=float, default=20, help="of `size` and `regions` [%(default)s]")
    add("--rounds", type=int, default=604_800, help="that `regions` adds [a week's]")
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
            plan = bench.Plan(
                binaries, weed, arguments.gigabytes, arguments.seconds, arguments.rounds
            )
            bench.run(plan, arguments.parts)
            return 0
        with scratch() as folder:
            if arguments.command == "faults":
                command = f"python3 scripts/backup {binaries} faults --seed {arguments.seed}"
                print(f"REPEAT WITH: {command}", flush=True)
                faults.run(binaries, weed, folder, arguments.seed)
            elif arguments.command == "switch":
                switch.run(binaries, weed, folder)
            elif arguments.command == "upgrade":
                upgrade.run(upgrade.Builds(arguments.old.resolve(), binaries), weed, folder)
            else:
                disaster.run(binaries, weed, folder, arguments.outage)
    except Failed as reason:
        print(f"failed: {reason}", file=sys.stderr)
        return 1
    return 0


@contextmanager
def scratch() -> Iterator[Path]:
    """A folder that stays after a failure, because no run repeats exactly."""
    folder = Path(tempfile.mkdtemp(prefix="quipu-backup-"))
    try:
        yield folder
    except Failed as reason:
        raise Failed(f"{reason}\nlogs and data: {folder}") from None
    except BaseException:
        shutil.rmtree(folder)
        raise
    shutil.rmtree(folder)


if __name__ == "__main__":
    sys.exit(main())
