"""Takes a cluster of feature level 9, with a backup and a tier, to this build, back and forward.

`quipu-live upgrade` has the checkers of the log; this has what concerns the object store.
"""

import json
from dataclasses import dataclass, field
from pathlib import Path

from cluster import Cluster
from commands import (
    ALL_NODES,
    SMALL_CHECKPOINTS,
    TIERED,
    back_up,
    check,
    moment,
    refusal,
    restart,
    say,
    status,
    storage,
    wait_for_status,
)
from load import TOPICS, Load
from processes import Failed
from seaweed import STORE, Seaweed, wait

SUMMARY = "Under load, upgrades a cluster with a tiered topic, rolls back, and upgrades again."
PARTITIONS = 2


@dataclass(frozen=True)
class Builds:
    """Two folders, each with quipu and quipud."""

    old: Path
    new: Path


@dataclass(frozen=True)
class Copy:
    name: str
    topic: str
    at_ms: int


@dataclass
class Upgrade:
    builds: Builds
    cluster: Cluster
    load: Load
    upgraded: set[int] = field(default_factory=set)
    #: The restored topics of the last stage, which the next one must serve too.
    copies: list[Copy] = field(default_factory=list)
    stage_count: int = 0
    is_finalized: bool = False

    def build_of(self, node: int) -> Path:
        return self.builds.new if node in self.upgraded else self.builds.old

    def switch(self, *nodes: int) -> None:
        """Gives each node in turn the other build."""
        for node in nodes:
            self.wait_until_all_may_stop()
            self.cluster.stop(node)
            self.upgraded ^= {node}
            self.cluster.start(node, self.build_of(node))
            self.cluster.wait()
        self.wait_until_all_may_stop()

    def depose(self, node: int) -> None:
        """Leaves the metadata to the other nodes. No command moves that leader."""

        def is_deposed() -> bool:
            if self.metadata_leader() != node:
                return True
            self.cluster.stop(node)
            # It needs a leader.
            self.cluster.quipu("cluster", "set", "backup.interval.ms=2000")
            self.cluster.start(node, self.build_of(node))
            self.cluster.wait()
            self.wait_until_all_may_stop()
            return False

        wait("another leader of the metadata", is_deposed)

    def metadata_leader(self) -> int:
        """A plan has it last."""
        words = ["upgrade", "plan", "--to", self.builds.new / "quipud", "-o", "json"]
        return int(json.loads(self.cluster.quipu(*words))["order"][-1])

    def wait_until_all_may_stop(self) -> None:
        def may_stop() -> bool:
            try:
                self.cluster.quipu("upgrade", "check")
            except Failed:
                return False
            return True

        wait("all replicas to catch up", may_stop, 120)

    def examine(self, stage: str) -> None:
        """Each command line backs up, restores a topic, and verifies."""
        cluster, load = self.cluster, self.load
        for copy in self.copies:
            load.compare(cluster, copy.topic, copy=copy.name, at_ms=copy.at_ms)
            cluster.quipu("topic", "rm", copy.name, "--yes")
        self.copies, self.stage_count = [], self.stage_count + 1
        for number, build in enumerate([self.builds.old, self.builds.new], self.stage_count):
            topic = TOPICS[number % len(TOPICS)]
            copy = Copy(f"{topic}-{self.stage_count}", topic, back_up(cluster, build))
            self.restore(copy, build)
            self.copies.append(copy)
            back_up(cluster, build)
            self.verify(build)
        leader = "new" if self.metadata_leader() in self.upgraded else "old"
        say(f"{stage}, {leader} leader of the metadata: {load.compare_all(cluster)} records")

    def verify(self, build: Path) -> None:
        """The command line reads the objects itself, so the old one can't know level 10."""
        words = ["backup", "verify", STORE]
        if self.is_finalized and build == self.builds.old:
            text = refusal(self.cluster, *words, binaries=build)
            check("is not known to this build" in text, f"the old verify says: {text}")
        else:
            self.cluster.quipu(*words, binaries=build)

    def restore(self, copy: Copy, build: Path) -> None:
        words = ["restore", "--topic", copy.topic, "--as", copy.name, "--at", moment(copy.at_ms)]
        self.cluster.quipu(*words, binaries=build)
        self.load.compare(self.cluster, copy.topic, copy=copy.name, at_ms=copy.at_ms)


def run(builds: Builds, weed: Path, folder: Path) -> None:
    (folder / "nodes").mkdir()
    with Seaweed(weed, folder / "s3") as s3, Cluster(builds.old, folder / "nodes") as cluster:
        for topic in TOPICS:
            cluster.quipu("topic", "create", topic, "--partitions", PARTITIONS, *SMALL_CHECKPOINTS)
        cluster.quipu("cluster", "set", "backup.interval.ms=2000")
        cluster.quipu("backup", "enable", STORE)
        cluster.quipu("topic", "set", "tiered", *TIERED)
        with Load(builds.old, cluster, pause_seconds=0.5) as load:
            upgrade = Upgrade(builds, cluster, load)
            moments_ms = leave_records_in_store(cluster, load)
            upgrade.examine("the old build")
            upgrade.switch(1)
            upgrade.depose(1)
            upgrade.examine("one new node")
            upgrade.switch(2)
            upgrade.depose(3)
            upgrade.examine("two new nodes")
            upgrade.switch(3)
            upgrade.examine("the new build")
            upgrade.switch(3, 2)
            upgrade.examine("two nodes rolled back")
            upgrade.switch(1)
            upgrade.examine("all rolled back")
            upgrade.switch(*ALL_NODES)
            finalize(upgrade)
            for at_ms in moments_ms:
                for topic in TOPICS:
                    upgrade.restore(Copy(f"{topic}-{at_ms}", topic, at_ms), builds.new)
            say("moments from before the upgrade are restored, without the erased key")
        back_up(cluster, builds.new)
        upgrade.verify(builds.new)
        s3.kill()
        # This empties the caches of remote records.
        restart(cluster, *ALL_NODES, binaries=builds.new)
        count = load.compare(cluster, "local")
        say(f"without the store, the untiered topic has all {count} records")


def leave_records_in_store(cluster: Cluster, load: Load) -> list[int]:
    """Returns a moment before the erasure, and one after it."""
    for number in range(20):
        for topic in TOPICS:
            load.append(topic, f"key-{number}")
    load.append("local", "erased")
    before_ms = back_up(cluster)
    cluster.quipu("erase", "local", "--key", "erased", "--now", "--yes")
    load.take(lambda _, it: it.key == "erased")
    for topic in TOPICS:
        wait_until_remote(cluster, topic)
    return [before_ms, back_up(cluster)]


def wait_until_remote(cluster: Cluster, topic: str) -> None:
    what = f"remote records of {topic}"
    wait_for_status(cluster, what, lambda it: storage(it, topic).get("remote_bytes"))


def finalize(upgrade: Upgrade) -> None:
    cluster, new = upgrade.cluster, upgrade.builds.new
    back_up(cluster, new)
    is_away = storage(status(cluster, new), "local")["recalling_partitions"] > 0
    check(is_away, "the old build has left no untiered records in the store alone")
    cluster.quipu("upgrade", "finalize", binaries=new)
    upgrade.is_finalized = True
    back_up(cluster, new)
    wait_for_status(
        cluster,
        "the untiered records to come home",
        lambda it: not any(topic["recalling_partitions"] for topic in it["topics"]),
        new,
    )
    upgrade.examine("finalized")
    check(not status(cluster, new)["failures"], "a job of the backup fails")
