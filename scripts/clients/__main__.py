"""Real Kafka clients on a cluster of three nodes: what they send comes back, also while a node and
a member of their group are killed.

    make test-clients ARGS="kafka-python franz-go --records 100000"

A client that can't be had on this machine is skipped, and the reason is told. To add one: a row in
clients.py, and its program in programs/.
"""

from __future__ import annotations

import argparse
import os
import shutil
import signal
import sys
import tempfile
import time
from pathlib import Path
from typing import NamedTuple

# BEFORE the imports below: they would leave compiled files in the source.
sys.dont_write_bytecode = True

from checks import Checks
from clients import CLIENTS, Client
from cluster import Cluster, Failed
from packages import CompileError


class Verdict(NamedTuple):
    word: str
    about: str
    seconds: float = 0


def main() -> int:
    arguments = parse()
    for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
        signal.signal(number, lambda number, _frame: sys.exit(128 + number))
    began = time.monotonic()
    verdicts: dict[Client, Verdict] = {}
    for client in CLIENTS:
        if arguments.clients and client.name not in arguments.clients:
            continue
        if time.monotonic() - began > arguments.within:
            verdict = Verdict("skipped", f"{arguments.within} s were over")
        else:
            verdict = judge(client, arguments)
        verdicts[client] = verdict
        print(f"{client.name} {client.version}: {verdict.word}, {verdict.about}", flush=True)
    print()
    for client, verdict in verdicts.items():
        seconds = f"{verdict.seconds:4.0f} s" if verdict.seconds else ""
        print(f"{client.name:20}{client.version:10}{verdict.word:8}{seconds}".rstrip())
    words = [verdict.word for verdict in verdicts.values()]
    counts = {word: words.count(word) for word in ("passed", "FAILED", "skipped")}
    print(f"clients: {', '.join(f'{count} {word.lower()}' for word, count in counts.items())}")
    if counts["FAILED"]:
        return 1
    # 77 tells .ci/run that nothing could run.
    return 0 if counts["passed"] else 77


def parse() -> argparse.Namespace:
    parser = argparse.ArgumentParser(prog="test-clients", description=__doc__.split("\n\n")[0])
    add = parser.add_argument
    names = [client.name for client in CLIENTS]
    add("clients", nargs="*", metavar="CLIENT", help=f"only these [{', '.join(names)}]")
    add("--records", type=int, default=10_000, help="for the codecs together [%(default)s]")
    add("--within", type=int, default=3_600, help="seconds after which none begins [%(default)s]")
    target = Path(os.environ.get("CARGO_TARGET_DIR") or "target")
    add("--binaries", type=Path, default=target / "debug", help="where quipud is [%(default)s]")
    arguments = parser.parse_args()
    for name in set(arguments.clients) - set(names):
        parser.error(f"there is no client {name}")
    return arguments


def judge(client: Client, arguments: argparse.Namespace) -> Verdict:
    try:
        installed = client.install(client.version)
    except CompileError as reason:
        return Verdict("FAILED", str(reason))
    except Failed as reason:
        return Verdict("skipped", str(reason))
    began = time.monotonic()
    folder = Path(tempfile.mkdtemp(prefix="quipu-clients-"))
    try:
        with Cluster(arguments.binaries, folder) as cluster:
            with Checks(client, installed, cluster, folder) as checks:
                checks.examples()
                checks.settings()
                about = [checks.codecs(arguments.records)]
                about += [checks.crashes(protocol) for protocol in checks.protocols()]
    except Failed as reason:
        # What everybody has said is kept.
        about = f"{reason}\nlogs and records: {folder}"
        return Verdict("FAILED", about, time.monotonic() - began)
    except BaseException:
        shutil.rmtree(folder)
        raise
    shutil.rmtree(folder)
    return Verdict("passed", ", ".join(about), time.monotonic() - began)


if __name__ == "__main__":
    sys.exit(main())
