"""What the tests ask of a cluster through the command line, and how they report."""

import json
import time
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

from cluster import NODES, Cluster
from processes import Failed
from seaweed import wait

SMALL_CHECKPOINTS = ["--set", "checkpoint.bytes=262144", "--set", "keys=indexed"]
TIERED = ["remote.storage.enable=true", "local.retention.bytes=300000"]
ALL_NODES = range(1, NODES + 1)
BEGAN = time.monotonic()


def status(cluster: Cluster, binaries: Path | None = None) -> Any:
    return json.loads(cluster.quipu("backup", "status", "-o", "json", binaries=binaries))


def wait_for_status(
    cluster: Cluster, what: str, holds: Callable[[Any], object], binaries: Path | None = None
) -> Any:
    """Returns the status that holds. Each command asks a random node, and nodes may differ."""
    report = None

    def is_done() -> object:
        nonlocal report
        report = status(cluster, binaries)
        return holds(report)

    try:
        wait(what, is_done, 120)
    except Failed as reason:
        raise Failed(f"{reason}\n{report}") from None
    return report


def storage(report: Any, topic: str) -> Any:
    """A topic's row of a status; it is empty until a round has seen the topic."""
    return next((it for it in report["topics"] if it["topic"] == topic), {})


def is_tiered(cluster: Cluster) -> bool:
    topics = status(cluster)["topics"]
    return any(it["is_tiered"] and it["remote_bytes"] > 2 * it["local_bytes"] for it in topics)


def back_up(cluster: Cluster, binaries: Path | None = None) -> int:
    """Returns the newest moment, which has all that was acknowledged before the call."""
    words = ["backup", "now", "--within", "2m", "-o", "json"]
    return int(json.loads(cluster.quipu(*words, binaries=binaries))["through_ms"])


def health(cluster: Cluster) -> str:
    try:
        return cluster.quipu("cluster", "health", "-o", "json")
    except Failed as report:
        return str(report)


def refusal(cluster: Cluster, *words: object, binaries: Path | None = None) -> str:
    """The last lines of a command that must fail."""
    try:
        output = cluster.quipu(*words, binaries=binaries)
    except Failed as report:
        return str(report)
    raise Failed(f"`quipu {' '.join(map(str, words))}` has succeeded: {output}")


def restart(cluster: Cluster, *nodes: int, binaries: Path | None = None) -> None:
    """Kills the nodes together, and starts them again."""
    for node in nodes:
        cluster.kill(node)
    for node in nodes:
        cluster.start(node, binaries)
    cluster.wait()


def moment(ms: int) -> str:
    return (datetime.fromtimestamp(0, UTC) + timedelta(milliseconds=ms)).isoformat()


def say(text: str) -> None:
    print(f"{time.monotonic() - BEGAN:4.0f} s  {text}", flush=True)


def check(holds: bool, fault: str) -> None:
    if not holds:
        raise Failed(fault)


def now_ms() -> float:
    return time.time() * 1_000
