"""What the simulator's workload `backup` does, with real nodes and a real S3 server.

The seed decides which objects are harmed and how, which nodes restart, and which moments are
restored. It does not decide the timing, so a failure may need several runs.
"""

import itertools
import json
import random
import subprocess
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from cluster import Cluster
from commands import (
    ALL_NODES,
    SMALL_CHECKPOINTS,
    TIERED,
    back_up,
    check,
    health,
    is_tiered,
    moment,
    now_ms,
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

SUMMARY = "Under load, swaps, damages and empties the store, then rehearses and takes over."
PARTITIONS = 2
#: The topic that has several lives.
PEOPLE = "people"
#: The newest manifest proves the store, so its loss is that of the whole store.
NEWEST_MANIFESTS_SPARED = 2


@dataclass(frozen=True)
class Scene:
    binaries: Path
    cluster: Cluster
    s3: Seaweed
    load: Load
    choices: random.Random

    def objects(self, prefix: str) -> list[str]:
        """Of the present backup."""
        return list(self.s3.objects(f"{status(self.cluster)['folder']}/{prefix}"))

    def partitions(self, topic: str) -> Any:
        described = self.cluster.quipu("topic", "describe", topic, "-o", "json")
        return json.loads(described)["partitions"]

    def segments(self, topic: str) -> str:
        """The prefix of the segments of one of its partitions."""
        return f"segments/{self.choices.choice(self.partitions(topic))['group']}/"

    def restart_some(self) -> None:
        restart(self.cluster, *self.choices.choice([ALL_NODES, *([it] for it in ALL_NODES)]))

    def restore_copy(self, topic: str, at_ms: int) -> None:
        self.cluster.quipu("restore", "--topic", topic, "--as", "copy", "--at", moment(at_ms))
        self.load.compare(self.cluster, topic, copy="copy", at_ms=at_ms)
        self.cluster.quipu("topic", "rm", "copy", "--yes")

    def verify(self) -> Any:
        """The report of `backup verify`, whose exit code must agree with it."""
        command = [str(self.binaries / "quipu"), "backup", "verify", STORE, "-o", "json"]
        ran = subprocess.run(command, capture_output=True, text=True)
        check(bool(ran.stdout), f"verify has no report: {ran.stderr}")
        report = json.loads(ran.stdout.splitlines()[0])
        check(ran.returncode == bool(report["faults"]), f"verify exits with {ran.returncode}")
        return report


def run(binaries: Path, weed: Path, folder: Path, seed: int) -> None:
    for name in ("first", "rehearsal", "successor"):
        (folder / name).mkdir()
    with Seaweed(weed, folder / "s3") as s3, Cluster(binaries, folder / "first") as cluster:
        for topic in TOPICS:
            cluster.quipu("topic", "create", topic, "--partitions", PARTITIONS, *SMALL_CHECKPOINTS)
        cluster.quipu("cluster", "set", "backup.interval.ms=2000")
        cluster.quipu("backup", "enable", STORE)
        cluster.quipu("topic", "set", "tiered", *TIERED)
        with Load(binaries, cluster, seed=seed) as load:
            scene = Scene(binaries, cluster, s3, load, random.Random(seed))
            fill_tier(scene)
            # It comes first because each scrub reads the whole backup.
            lose_objects(scene)
            for step in scene.choices.sample([swap_store, live_several_lives], 2):
                step(scene)
            empty_store(scene)
        through_ms = back_up(cluster)
        # It chooses its ports now, so it takes none that the killed nodes will need again.
        successor = Cluster(binaries, folder / "successor", nodes=1)
        for node in ALL_NODES:
            cluster.kill(node)
        rehearse(scene, folder / "rehearsal", through_ms)
        take_over(scene, successor, through_ms)


def fill_tier(scene: Scene) -> None:
    numbers = itertools.count()

    def has_filled() -> bool:
        key = f"key-{next(numbers) % 20}"
        for topic in TOPICS:
            scene.load.append(topic, key)
        return is_tiered(scene.cluster)

    wait("records that only the store has", has_filled)
    back_up(scene.cluster)
    say("the tiered topic has records in the store alone")


def lose_objects(scene: Scene) -> None:
    cluster = scene.cluster
    scene.restore_copy("local", back_up(cluster))
    lose_tiered_records(scene)
    kinds = ["manifests/", "entries/", "bases/", "restores/", scene.segments("local")]
    for kind in scene.choices.sample(kinds, len(kinds)):
        lose_object(scene, kind)
    say(f"the topics have all {scene.load.compare_all(cluster)} records")


def lose_tiered_records(scene: Scene) -> None:
    """No node has them, so only the operator can mend this."""
    cluster, prefix, kept = scene.cluster, scene.segments("tiered"), dict[str, bytes]()

    def is_noticed(report: Any) -> bool:
        # A merge that was under way may have replaced a segment.
        names = set(scene.objects(prefix)) - kept.keys()
        for name in names:
            kept[name] = scene.s3.get(name)
            scene.s3.delete(name)
        # Only a scrub opens a gap. A merge may miss a segment first, which a node then replaces.
        return not names and "tiered" in report["damaged"] and not is_mended(report)

    cluster.quipu("cluster", "set", "scrub.interval.ms=1000")
    wait_for_status(cluster, "the scrub to miss tiered records", is_noticed)
    wait("health to report the loss", lambda: "store_damaged" in health(cluster), 60)
    refusal(cluster, "backup", "now", "--within", "2s")
    for name, data in kept.items():
        scene.s3.put(name, data)
    back_up(cluster)
    wait_for_status(cluster, "the gap to close", is_mended)
    cluster.quipu("cluster", "set", "scrub.interval.ms=")
    say(f"{len(kept)} tiered segments were missed, and are put back")


def is_mended(report: Any) -> bool:
    return all(gap.get("before_ms") is not None for gap in report["gaps"])


def lose_object(scene: Scene, kind: str) -> None:
    cluster, choices = scene.cluster, scene.choices
    # Its own generator keeps the later choices independent of the number of objects.
    own = random.Random(choices.random())
    how = choices.choice(["deleted", "cut short", "changed"])
    names = scene.objects(kind)[: -NEWEST_MANIFESTS_SPARED if kind == "manifests/" else None]
    check(bool(names), f"the store has no {kind}")
    # Verify can't know of a new object until a manifest names it.
    back_up(cluster)
    # An object may be one that no moment needs. The restores below check that too.
    for name in own.sample(names, min(len(names), 4)):
        harm(scene.s3, name, how, own)
        verified = scene.verify()
        if any(name.partition("/")[2] in fault for fault in verified["faults"]):
            break
    else:
        check(kind not in ("manifests/", "entries/"), f"verify misses that {name} is {how}")
    cluster.quipu("cluster", "set", "scrub.interval.ms=1000")
    what = f"status to name the gaps of {name}: {verified['gaps']}"
    wait_for_status(cluster, what, lambda it: has_gaps(it, verified))
    cluster.quipu("cluster", "set", "scrub.interval.ms=")
    present_ms = back_up(cluster)
    report, topic = status_since(cluster, present_ms), choices.choice(TOPICS)
    check(is_offered(report, topic, present_ms), f"the present is in a gap: {report}")
    # Mistakes are likeliest at the edges.
    gaps = [gap for gap in report["gaps"] if gap["topic"] in ("", topic)]
    edges = {gap.get(end) or 0 for gap in gaps for end in ("after_ms", "before_ms")}
    edges |= {report["since_ms"], own.randint(report["since_ms"], present_ms), present_ms}
    offered = sorted(ms for ms in edges if is_offered(report, topic, ms))
    for ms in offered:
        cluster.quipu("restore", "--topic", topic, "--as", "copy", "--at", moment(ms), "--dry-run")
    scene.restore_copy(topic, own.choice(offered))
    say(f"{name.partition('/')[2]} is {how}: {len(offered)} offered moments are whole")


def status_since(cluster: Cluster, ms: int) -> Any:
    """The status of a node that has heard of the round which reached this moment."""
    what = f"status to reach {ms}"
    return wait_for_status(cluster, what, lambda it: (it.get("through_ms") or 0) >= ms)


def harm(s3: Seaweed, name: str, how: str, choices: random.Random) -> None:
    if how == "deleted":
        s3.delete(name)
        return
    data = bytearray(s3.get(name))
    if how == "cut short":
        del data[choices.randint(0, len(data) // 2) :]
    elif data:
        data[choices.randrange(len(data))] ^= 1 << choices.randrange(8)
    s3.put(name, bytes(data))


def is_offered(report: Any, topic: str, ms: int) -> bool:
    return report["since_ms"] <= ms <= report["through_ms"] and not any(
        gap["topic"] in ("", topic) and gap["after_ms"] < ms < (gap.get("before_ms") or ms + 1)
        for gap in report["gaps"]
    )


def has_gaps(report: Any, verified: Any) -> bool:
    """Whether a status offers no moment in the gaps that verify has found."""
    # An older gap of the status may cover only the beginning of a new one.
    offered_from = [report["since_ms"], *(gap.get("before_ms") or 0 for gap in report["gaps"])]
    return not any(
        is_offered(report, gap["topic"], ms)
        for gap in verified["gaps"]
        for ms in [gap["after_ms"] + 1, *offered_from]
        if gap["after_ms"] < ms < (gap.get("before_ms") or verified["through_ms"] + 1)
    )


def swap_store(scene: Scene) -> None:
    cluster, s3, load = scene.cluster, scene.s3, scene.load
    # Both once left the records of a topic without the tier in the store alone.
    load.append("local", "erased")
    cluster.quipu("erase", "local", "--key", "erased", "--now", "--yes")
    load.take(lambda _, it: it.key == "erased")
    at_ms = back_up(cluster)
    cluster.quipu("restore", "--topic", "local", "--as", "untiered", "--at", moment(at_ms))
    s3.kill()
    # This empties the caches of remote records.
    restart(cluster, *ALL_NODES)
    count = load.compare(cluster, "local") + load.compare(
        cluster, "local", copy="untiered", at_ms=at_ms
    )
    say(f"without the store, the untiered topics have all {count} records")
    with s3.swapped():
        wait_for_status(cluster, "status to offer nothing", lambda it: not it.get("through_ms"))
        # Enough for checkpoints, which a believed store would take from the nodes.
        for number in range(20):
            load.append("tiered", f"key-{number}")
        scene.restart_some()
        refusal(cluster, "backup", "now", "--within", "4s")
        wait("health to report the store", lambda: "backup_failing" in health(cluster), 60)
        check(not s3.objects(), f"the wrong store has got {list(s3.objects())}")
        during_ms = int(now_ms())
    back_up(cluster)
    cluster.quipu("topic", "rm", "untiered", "--yes")
    scene.restore_copy("tiered", during_ms)
    say(f"the store was swapped and is back: all {load.compare_all(cluster)} records are there")


def live_several_lives(scene: Scene) -> None:
    """Each life has all keys, and one of them is erased in it. Then earlier lives are restored."""
    cluster, load, choices = scene.cluster, scene.load, scene.choices
    keys, lives = choices.sample(["ada", "bob", "eve", "joe"], 4), []
    for number in range(2):
        tier = [word for it in TIERED for word in ("--set", it)] * choices.randrange(2)
        cluster.quipu("topic", "create", PEOPLE, "-p", choices.randint(1, 2), *tier)
        for key in keys:
            load.append(PEOPLE, key)
        at_ms = int(now_ms()) + 1
        if number == 0:
            restart(cluster, *ALL_NODES)
        else:
            cluster.quipu("erase", PEOPLE, "--key", keys.pop(), "--yes")
            scene.restart_some()
        back_up(cluster)
        cluster.quipu("topic", "rm", PEOPLE, "--yes")
        lives.append((at_ms, load.take(lambda place, _: place[0] == PEOPLE)))
    for number, (at_ms, records) in enumerate(choices.sample(lives, len(lives))):
        if number > 0:
            cluster.quipu("erase", PEOPLE, "--key", keys.pop(), "--yes")
            cluster.quipu("topic", "rm", PEOPLE, "--yes")
            load.take(lambda place, _: place[0] == PEOPLE)
            scene.restart_some()
        back_up(cluster)
        cluster.quipu("restore", "--topic", PEOPLE, "--at", moment(at_ms))
        with load.paused():
            load.written.update({place: it for place, it in records.items() if it.key in keys})
        load.compare(cluster, PEOPLE, at_ms=at_ms)
    say("two lives of a topic are restored after restarts, without the keys erased in others")


def empty_store(scene: Scene) -> None:
    cluster, s3, load = scene.cluster, scene.s3, scene.load
    # The lost records of only one topic are trimmed below.
    cluster.quipu("topic", "set", PEOPLE, "remote.storage.enable=false")
    set_ms = back_up(cluster)

    def is_recalled() -> bool:
        return not storage(status_since(cluster, set_ms), PEOPLE)["recalling_partitions"]

    wait("a recall", is_recalled, 120)
    old = status(cluster)["folder"]

    def is_emptied(report: Any) -> bool:
        # A round that was under way may have written more.
        names = s3.objects()
        for name in names:
            s3.delete(name)
        return not names and not report.get("through_ms")

    wait_for_status(cluster, "status to offer nothing", is_emptied)
    # Otherwise the leaders may copy the tiered records from their caches, and none is lost.
    restart(cluster, *ALL_NODES)
    wait_for_status(cluster, "status to offer nothing after a restart", is_emptied)
    refusal(cluster, "backup", "now", "--within", "2s")
    cluster.quipu("backup", "enable", "--anew", STORE)
    wait_for_status(cluster, "the new backup's folder", lambda it: it["folder"] != old)
    wait_for_status(cluster, "status to name the loss", lambda it: it["damaged"] == ["tiered"])
    refusal(cluster, "backup", "now", "--within", "2s")
    for it in scene.partitions("tiered"):
        trim(scene, it["partition"], it["high_watermark"])
    fill_tier(scene)
    say(f"the store was emptied: a new backup has {load.compare_all(cluster)} records")


def trim(scene: Scene, partition: int, end: int) -> None:
    scene.cluster.quipu("partition", "trim", "tiered", partition, "--before", end, "--yes")
    scene.load.take(lambda place, _: place[:2] == ("tiered", partition) and place[2] < end)


def rehearse(scene: Scene, folder: Path, through_ms: int) -> None:
    with scene.s3.read_only(), Cluster(scene.binaries, folder, nodes=1) as cluster:
        # Not earlier: the server may still have been storing an upload of a killed node.
        before = scene.s3.objects()
        refusal(cluster, "backup", "enable", STORE)
        count = restore_cluster(scene, cluster, through_ms, "--rehearse")
    check(scene.s3.objects() == before, "the rehearsal has changed the store")
    say(f"a rehearsal with keys that only read has {count} records, and has changed no object")


def take_over(scene: Scene, successor: Cluster, through_ms: int) -> None:
    with successor:
        count = restore_cluster(scene, successor, through_ms)
        for node in ALL_NODES:
            scene.cluster.start(node)
        scene.cluster.wait()
        wait("the old cluster to learn of it", lambda: "taken_over" in health(scene.cluster), 60)
        try:
            scene.load.append("local", "late")
        except Failed as reason:
            check("has taken over" in str(reason), f"the old cluster says: {reason}")
        else:
            raise Failed("the old cluster still accepts appends")
        Load(scene.binaries, successor).append("local", "late")
        back_up(successor)
    say(f"a new cluster has taken over {count} records, and the old one refuses appends")


def restore_cluster(scene: Scene, cluster: Cluster, through_ms: int, *flags: str) -> int:
    at_ms = json.loads(cluster.quipu("restore", "--from", STORE, *flags, "-o", "json"))["at_ms"]
    check(at_ms >= through_ms, f"the restore is as of {at_ms}, before {through_ms}")
    return sum(scene.load.compare(cluster, topic) for topic in [*TOPICS, PEOPLE])
