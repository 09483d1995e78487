"""Under load, kills the S3 server and nodes, deletes all data directories, and restores."""

import json
import shutil
import time
from pathlib import Path

from cluster import NODES, Cluster
from commands import SMALL_CHECKPOINTS, TIERED, check, health, is_tiered, moment, now_ms, status
from load import RECORDS_AT_ONCE, TOPICS, Load, Place, Written
from seaweed import KEY, SECRET, STORE, Seaweed, wait

PARTITIONS = 2
GROUP = "billing"
RECORDS_BEFORE = 3_000
# An append that waited for the store would wait for the whole outage.
APPEND_SECONDS_MAX = 15


def run(binaries: Path, weed: Path, folder: Path, outage_seconds: int) -> None:
    for name in ("lost", "newest", "earlier"):
        (folder / name).mkdir()
    with Seaweed(weed, folder / "s3") as s3:
        with (
            Cluster(binaries, folder / "lost") as cluster,
            Load(binaries, prepare(cluster), pause_seconds=0.05, timeout_seconds=20) as load,
        ):
            turn_tier_on(cluster, load)
            cluster.quipu("consume", "tiered", "--group", GROUP, "-n", 500)
            offsets = group_offsets(cluster)
            survive_outage(cluster, s3, load, outage_seconds)
            earlier_ms = int(now_ms())
            for node in range(1, NODES + 1):
                cluster.kill(node)
                time.sleep(3)
                cluster.start(node)
                cluster.wait()
            cluster.quipu("backup", "now")
            time.sleep(3)
            safe_ms = status(cluster)["through_ms"]
            check(load.error is None, f"an append has failed: {load.error}")
            for node in range(1, NODES + 1):
                cluster.kill(node)
                shutil.rmtree(cluster.folder / f"node-{node}")
        print(cluster.quipu("backup", "verify", STORE), end="")
        lost_id = json.loads(cluster.quipu("backup", "verify", STORE, "-o", "json"))["cluster_id"]
        for name, at in [("newest", []), ("earlier", ["--at", moment(earlier_ms)])]:
            with Cluster(binaries, folder / name) as cluster:
                words = ["restore", "--from", STORE, "--cluster", lost_id, *at, "-o", "json"]
                at_ms = json.loads(cluster.quipu(*words))["at_ms"]
                check(at_ms == earlier_ms if at else at_ms >= safe_ms, f"it is as of {at_ms}")
                count = compare(cluster, load.written, at_ms, is_newest=not at)
                check(group_offsets(cluster) == offsets, "the group has other offsets")
                print(f"restored the {name} moment: {count} records at their offsets, lost 0")
    for log in folder.glob("*/node-*.log"):
        check(not any(it in log.read_text() for it in (KEY, SECRET)), f"{log} has credentials")


def prepare(cluster: Cluster) -> Cluster:
    for topic in TOPICS:
        cluster.quipu("topic", "create", topic, "--partitions", PARTITIONS, *SMALL_CHECKPOINTS)
    cluster.quipu("cluster", "set", "backup.interval.ms=2000")
    return cluster


def turn_tier_on(cluster: Cluster, load: Load) -> None:
    wait("records from before the backup", lambda: len(load.written) >= RECORDS_BEFORE)
    cluster.quipu("backup", "enable", STORE)
    cluster.quipu("topic", "set", "tiered", *TIERED)
    wait("records that only the store has", lambda: is_tiered(cluster))
    check(load.error is None, f"an append has failed: {load.error}")
    print(f"turned the tier on under load: {len(load.written)} records, no append failed")


def survive_outage(cluster: Cluster, s3: Seaweed, load: Load, seconds: int) -> None:
    s3.kill()
    began_ms = now_ms()
    wait("health to report the store", lambda: "store_failing" in health(cluster), 40)
    time.sleep(max(0, seconds - (now_ms() - began_ms) / 1_000))
    during = [it for it in list(load.written.values()) if it.began_ms > began_ms]
    check(bool(during) and load.error is None, f"appends stop without the store: {load.error}")
    slowest = max(it.acknowledged_ms - it.began_ms for it in during) / 1_000
    check(slowest < APPEND_SECONDS_MAX, f"an append took {slowest:.0f} s without the store")
    s3.start()
    cluster.quipu("backup", "now")
    wait("health to forget the store", lambda: "store_failing" not in health(cluster), 40)
    print(f"{seconds} s without the store: {len(during)} records, each within {slowest:.1f} s")


def compare(cluster: Cluster, written: dict[Place, Written], at_ms: int, is_newest: bool) -> int:
    """Returns the number of records. Only the last append may be unknown: it got no answer."""
    found: dict[Place, tuple[str, str]] = {}
    for topic in TOPICS:
        for record in map(json.loads, cluster.quipu("read", topic, "-o", "json").splitlines()):
            found[topic, record["partition"], record["offset"]] = (record["key"], record["value"])
    unknown = len(found.keys() - written.keys())
    check(unknown <= RECORDS_AT_ONCE * is_newest, f"{unknown} records were never acknowledged")
    for place, record in written.items():
        if place in found:
            check(found[place] == (record.key, record.value), f"{place} has another record")
            check(is_newest or record.began_ms <= at_ms, f"{place} is after the moment")
        else:
            check(record.acknowledged_ms >= at_ms, f"{place} is lost")
    for topic in TOPICS:
        of_key = [it[1] for place, it in found.items() if (place[0], it[0]) == (topic, "key-7")]
        by_key = cluster.quipu("read", topic, "--key", "key-7", "--format", r"%s\n").split()
        check(by_key == of_key, f"a read by key of {topic} differs")
    return len(found)


def group_offsets(cluster: Cluster) -> dict[int, int]:
    group = json.loads(cluster.quipu("group", "describe", GROUP, "-o", "json"))
    return {it["partition"]: it["offset"] for it in group["offsets"]}
