"""Switches between two clusters under Kafka Streams: planned, back again, and unplanned."""

import json
import shlex
import subprocess
import time
from collections import Counter
from contextlib import ExitStack
from pathlib import Path

import word_count
from cluster import Cluster
from commands import ALL_NODES, check, refusal, say
from load import TOPICS, Load
from packages import Installed
from program import Program
from seaweed import STORE, Seaweed, wait
from word_count import INPUT, OUTPUT

WORDS_AT_ONCE = 50


def run(binaries: Path, weed: Path, folder: Path) -> None:
    job = word_count.JOBS["kafka-streams"]()
    with Seaweed(weed, folder / "s3"), ExitStack() as stack:

        def stand_by(name: str) -> Cluster:
            (folder / name).mkdir()
            return stack.enter_context(Cluster(binaries, folder / name))

        cluster = stand_by("east")
        for topic in INPUT, OUTPUT, *TOPICS:
            cluster.quipu("topic", "create", topic, "--partitions", 3)
        cluster.quipu("cluster", "set", "backup.interval.ms=1000")
        cluster.quipu("backup", "enable", STORE)
        for name in "west", "east-again":
            old, cluster = cluster, stand_by(name)
            switch(binaries, job, old, cluster)
            for node in ALL_NODES:
                old.stop(node)
        with start(job, cluster):
            wait("all words to be counted", lambda: len(counts(cluster)) >= 2 * sent(cluster))
        say(f"{verify(cluster):,} words were counted exactly, through a switch and back")
        lose(binaries, cluster, stand_by("west-again"))


def start(job: Installed, cluster: Cluster) -> Program:
    """With an empty directory for its state."""
    command = [*job.command, cluster.kafka, INPUT, OUTPUT, cluster.folder / "state"]
    return Program(command, cluster.folder / "job", subprocess.DEVNULL, env=job.environment)


def counts(cluster: Cluster) -> list[str]:
    return cluster.quipu("read", OUTPUT, "--format", r"%s\n").splitlines()


def words(cluster: Cluster) -> list[str]:
    return cluster.quipu("read", INPUT, "--format", r"%k %s\n").split()


def sent(cluster: Cluster) -> int:
    return len(words(cluster)) // 2


def verify(cluster: Cluster) -> int:
    """Each word's counts must be 1 to the number of times that it was sent, once each."""
    totals = Counter(words(cluster))
    wanted = [f"{word} {n}" for word, total in totals.items() for n in range(1, total + 1)]
    check(sorted(counts(cluster)) == sorted(wanted), "the counts are not exact")
    return len(wanted)


def switch(binaries: Path, job: Installed, old: Cluster, new: Cluster) -> None:
    """The job and a producer go on until the old cluster refuses them."""
    before = len(counts(old))
    producer = [str(binaries / "quipu"), "--nodes", old.addresses, "append", INPUT, "--key", "word"]
    with (
        start(job, old),
        Load(binaries, old, pause_seconds=0, timeout_seconds=5) as load,
        Program(producer, old.folder / "words", subprocess.PIPE) as sender,
    ):

        def send_and_count() -> bool:
            assert sender.process.stdin
            sender.process.stdin.write(b"".join(b"%d\n" % n for n in range(WORDS_AT_ONCE)))
            sender.process.stdin.flush()
            return len(counts(old)) > before

        for _ in range(3):
            wait("the job to count", send_and_count)
        advice = old.quipu("backup", "hand-over")
        new.quipu(*shlex.split(advice.splitlines()[-1])[1:])
        stopped_ms = max(it.acknowledged_ms for it in load.written.values())
        pause = time.time() - stopped_ms / 1_000
        wait("the old cluster to be fenced", lambda: "has taken" in old.quipu("backup", "status"))
    lost = old.quipu("backup", "lost", "--successor", new.addresses)
    check(not lost, f"a planned switch has lost records:\n{lost[:1000]}")
    check(load.written.keys() <= records(new), "the successor lacks acknowledged records")
    say(f"switched to {new.folder.name} with a pause of {pause:.1f} s, and lost nothing")


def records(cluster: Cluster) -> set[tuple[str, int, int]]:
    return set().union(*(places(cluster.quipu("read", it, "-o", "json")) for it in TOPICS))


def places(lines: str) -> set[tuple[str, int, int]]:
    found = map(json.loads, lines.splitlines())
    return {(it["topic"], it["partition"], it["offset"]) for it in found}


def lose(binaries: Path, old: Cluster, new: Cluster) -> None:
    """The old cluster vanishes, and returns after the other one has taken over."""
    folder = json.loads(old.quipu("backup", "status", "-o", "json"))["folder"]
    refusal(old, "backup", "lost", "--successor", old.addresses)
    with Load(binaries, old, pause_seconds=0, timeout_seconds=5) as load:
        time.sleep(5)
        for node in ALL_NODES:
            old.kill(node)
    new.quipu("restore", "--from", STORE, "--cluster", folder, "--take-over", "--quick")
    kept = records(new)
    for node in ALL_NODES:
        old.start(node)
    old.wait()
    listed = places(old.quipu("backup", "lost", "--successor", new.addresses))
    check(listed == records(old) - kept, "`quipu backup lost` does not list the difference")
    lost = [it.acknowledged_ms for place, it in load.written.items() if place not in kept]
    check(load.written.keys() <= kept | listed, "an acknowledged record is nowhere")
    seconds = (max(lost, default=0) - min(lost, default=0)) / 1_000
    say(f"an unplanned switch lost {len(lost)} records of {seconds:.1f} s, and all are listed")
