"""Runs named checks, each on a new cluster, and prints a line for each."""

import shutil
import signal
import sys
import tempfile
from collections.abc import Callable
from pathlib import Path

from clients import CLIENTS
from cluster import Cluster, Failed
from packages import CompileError, Installed

SKIPPED = 77

#: Returns what to print, or raises `Failed`.
Check = Callable[[Cluster], str]

#: Installs what the check of that name needs. If that fails, the check is skipped.
Prepare = Callable[[str], Check]


def main(title: str, usage: str, names: list[str], prepare: Prepare) -> int:
    """The command line has the folder of the binaries, and may choose some of the names."""
    chosen = sys.argv[2:] or names
    if len(sys.argv) < 2 or not set(chosen) <= set(names):
        print(usage.strip(), file=sys.stderr)
        return 2
    # So that the nodes are stopped then too.
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(1))
    codes = []
    for name in chosen:
        code, outcome = run(name, prepare, Path(sys.argv[1]))
        print(f"{title} with {name}: {outcome}", flush=True)
        codes.append(code)
    return 1 if 1 in codes else max(codes)


def install(name: str) -> Installed:
    client = next(client for client in CLIENTS if client.name == name)
    return client.install(client.version)


def run(name: str, prepare: Prepare, binaries: Path) -> tuple[int, str]:
    """Returns the exit code for one check, and what to print."""
    try:
        check = prepare(name)
    except CompileError as error:
        return 1, f"failed: {error}"
    except Failed as error:
        return SKIPPED, f"skipped: {error}"
    folder = Path(tempfile.mkdtemp(prefix="quipu-clients-"))
    try:
        with Cluster(binaries, folder) as cluster:
            outcome = check(cluster)
    except Failed as error:
        return 1, f"failed: {error}\nlogs and records: {folder}"
    except BaseException:
        shutil.rmtree(folder)
        raise
    shutil.rmtree(folder)
    return 0, outcome
