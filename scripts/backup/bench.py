"""What the tier and the backup cost on three nodes. Each part has new clusters and a new store.

The part `size` uses a directory, because SeaweedFS does not free deleted objects in time.
"""

import json
import os
import re
import tempfile
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from dataclasses import dataclass
from http.client import HTTPConnection
from pathlib import Path
from typing import Any

from cluster import NODES, Cluster
from commands import status
from processes import Failed, Servers, free_ports, usage
from seaweed import STORE, VERSION, Seaweed, wait

TOPIC = "events"
PARTITIONS = 4
RECORD_BYTES = 1_024
LOCAL_BYTES = 10**9
IDLE_PARTITIONS = 1_000
IDLE_SECONDS = 120
# Longer than two of the backup's default intervals.
LAG_SECONDS = 50
LAG_RATE = 20_000
STEADY_RATE = 5_000


@dataclass(frozen=True)
class Plan:
    binaries: Path
    weed: Path
    gigabytes: float
    seconds: int
    rounds: int

    @contextmanager
    def cluster(self) -> Iterator[Cluster]:
        with scratch() as folder, Cluster(self.binaries, folder) as cluster:
            try:
                yield cluster
            except Failed as reason:
                logs = map(cluster.log, range(1, NODES + 1))
                raise Failed("\n".join([str(reason), *logs])) from None

    @contextmanager
    def cluster_with_s3(self) -> Iterator[tuple[Cluster, Seaweed]]:
        with scratch() as folder, Seaweed(self.weed, folder) as s3, self.cluster() as cluster:
            cluster.quipu("backup", "enable", STORE)
            yield cluster, s3


def run(plan: Plan, parts: list[str]) -> None:
    print(f"SeaweedFS {VERSION}, {os.cpu_count()} processors, load {os.getloadavg()[0]:.1f}.")
    print("\n| what | measured |\n|---|---|", flush=True)
    for name in parts:
        PARTS[name](plan)


def appends(plan: Plan) -> None:
    with plan.cluster() as cluster:
        create(cluster)
        before = processor_seconds(cluster)
        alone = append(cluster, plan.seconds)
        cost = (processor_seconds(cluster) - before) / alone
        row("appends without a store", mb(alone))
        row("a read of them from the nodes' disks", mb(bench(cluster, "read", "--seconds", 3)))
    with plan.cluster_with_s3() as (cluster, s3):
        create(cluster, local_bytes=0)
        before, began = processor_seconds(cluster), time.monotonic()
        tiered = append(cluster, plan.seconds)
        sent = mb(sum(metric(cluster, "object_store_sent_bytes_total")) / plan.seconds)
        row("appends while uploading", f"{mb(tiered)}, {tiered / alone:.2f} times; {sent} sent")
        wait_until_uploaded(cluster, 0)
        row("the backlog is uploaded after", f"{time.monotonic() - began - plan.seconds:.0f} s")
        ratio = cost / ((processor_seconds(cluster) - before) / tiered)
        row("appends for each processor second until then, without the store", f"{ratio:.2f} times")
        cold_read(cluster, s3, plan.seconds * tiered)


def cold_read(cluster: Cluster, s3: Seaweed, size: float) -> None:
    segments = [name for name in s3.names() if "/segments/" in name]
    # Both measured reads find the objects in the store's page cache.
    s3.download(segments)
    began = time.monotonic()
    plain = s3.download(segments) / (time.monotonic() - began)
    row("a plain download of the segments", mb(plain))
    # If it begins again, the nodes' caches have only the last records.
    seconds = max(3, int(size / plain))
    cold = bench(cluster, "read", "--seconds", seconds)
    row("a cold read from the start", f"{mb(cold)}, {cold / plain:.2f} times")


def lag(plan: Plan) -> None:
    with plan.cluster_with_s3() as (cluster, _), ThreadPoolExecutor() as pool:
        create(cluster, local_bytes=0)
        cluster.quipu("backup", "now")
        load, ages = pool.submit(append, cluster, LAG_SECONDS, "--rate", LAG_RATE), []
        while not load.done():
            known = status(cluster)
            ages.append((known["now_ms"] - known["through_ms"]) / 1_000)
            time.sleep(0.5)
        row(f"the backup's greatest age at {mb(load.result())}", f"{max(ages):.0f} s")


def size(plan: Plan) -> None:
    with plan.cluster() as cluster:
        create(cluster)
        append(cluster, 10, "--rate", LOCAL_BYTES // RECORD_BYTES // 10)
        row(f"a new node gets {stored(cluster) / 1e9:.1f} GB, untiered", add_node(plan, cluster))
    with scratch() as store:
        with plan.cluster() as cluster:
            cluster.quipu("backup", "enable", store)
            # Or the store would have each record twice.
            cluster.quipu("cluster", "set", "backup.window.ms=10000")
            create(cluster, LOCAL_BYTES)
            while stored(cluster) < plan.gigabytes * 1e9:
                append(cluster, 10)
                wait_until_uploaded(cluster, LOCAL_BYTES)
            total, local = stored(cluster), topic(cluster)["local_bytes"]
            what = f"a new node gets {total / 1e9:.1f} GB, of which {local / 1e9:.1f} GB are local"
            row(what, add_node(plan, cluster))
            cluster.quipu("backup", "now")
        with plan.cluster() as cluster:
            began = time.monotonic()
            cluster.quipu("restore", "--from", store, "--quick")
            cluster.quipu("read", TOPIC, "-n", 1, "--format", "%o")
            append(cluster, 1, "--rate", 10)
            row(
                "a cluster restored from that serves after", f"{time.monotonic() - began - 1:.0f} s"
            )


def regions(plan: Plan) -> None:
    with plan.cluster_with_s3() as (old, s3):
        old.quipu("cluster", "set", "backup.window.ms=10000")
        create(old, local_bytes=0)
        while stored(old) < plan.gigabytes * 1e9:
            append(old, 5)
            wait_until_uploaded(old, 0)
        old.quipu("cluster", "set", "backup.interval.ms=1000", "backup.window.ms=")
        folder, size = status(old)["folder"], f"{stored(old) / 1e9:.0f} GB"

        def take_over(new: Cluster, began: float) -> str:
            new.quipu("restore", "--from", STORE, "--cluster", folder, "--quick")
            append(new, 1, "--rate", 10)
            return f"{time.monotonic() - began - 1:.1f} s"

        with steady_load(plan, old):
            acknowledged = stored(old)
            for node in range(1, NODES + 1):
                old.kill(node)
        for rounds in 0, plan.rounds:
            add_rounds(s3, folder, rounds)
            with plan.cluster() as new:
                what = (
                    f"a second cluster serves {size}, with {rounds:,} more rounds in the store, in"
                )
                row(what, take_over(new, time.monotonic()))
                lost = (acknowledged - stored(new)) / RECORD_BYTES / STEADY_RATE
        row("it lacks the appends of", f"{lost:.1f} s")
        # So that the old cluster is not fenced.
        for name in s3.objects(f"{folder}/successors/"):
            s3.delete(name)
        for node in range(1, NODES + 1):
            old.start(node)
        old.wait()
        with plan.cluster() as new, steady_load(plan, old):
            began = time.monotonic()
            old.quipu("backup", "hand-over")
            row("a planned switch takes", take_over(new, began))


@contextmanager
def steady_load(plan: Plan, cluster: Cluster) -> Iterator[None]:
    """The block begins when the load has run for a while."""
    command = [plan.binaries / "quipu", "--nodes", cluster.addresses, "bench", "append", TOPIC]
    with Servers(cluster.folder) as load:
        load.start([*command, "--rate", STEADY_RATE, "--seconds", 600])
        time.sleep(plan.seconds)
        yield


def add_rounds(s3: Seaweed, folder: str, rounds: int) -> None:
    """Adds a manifest and an object of entries for each. They are empty, and listed first."""
    for kind in "manifests", "entries":
        s3.put_empty(f"{folder}/{kind}/000000000000#{n}" for n in range(rounds))


def idle(plan: Plan) -> None:
    with plan.cluster_with_s3() as (cluster, _):
        create(cluster, local_bytes=0, partitions=IDLE_PARTITIONS)
        append(cluster, 5, "--rate", 2_000, "--round-robin", "--producers", 1)
        cluster.quipu("backup", "now")
        time.sleep(30)
        before = metric(cluster, "object_store_requests_total")
        time.sleep(IDLE_SECONDS)
        after = metric(cluster, "object_store_requests_total")
        counts = ", ".join(str(new - old) for old, new in zip(before, after, strict=True))
        row(f"each node's requests in {IDLE_SECONDS} s, {IDLE_PARTITIONS} idle partitions", counts)


PARTS = {part.__name__: part for part in (appends, lag, size, regions, idle)}


def add_node(plan: Plan, cluster: Cluster) -> str:
    address = f"127.0.0.1:{free_ports(1)[0]}"
    command = [plan.binaries / "quipud", "--node-id", 4, "--join", cluster.addresses]
    with Servers(cluster.folder) as servers:
        servers.start([*command, "--listen", address, "--data-dir", cluster.folder / "node-4"])
        wait("node 4", lambda: address in cluster.quipu("node", "ls"))
        began = time.monotonic()
        for partition in range(PARTITIONS):
            cluster.quipu("partition", "move", TOPIC, partition, "--to", "1,2,4")
        return f"{time.monotonic() - began:.1f} s"


def create(cluster: Cluster, local_bytes: int | None = None, partitions: int = PARTITIONS) -> None:
    cluster.quipu("topic", "create", TOPIC, "--partitions", partitions)
    if local_bytes is not None:
        local = f"local.retention.bytes={local_bytes // partitions}"
        cluster.quipu("topic", "set", TOPIC, "remote.storage.enable=true", local)


def append(cluster: Cluster, seconds: int, *flags: object) -> float:
    return bench(cluster, "append", "--seconds", seconds, *flags)


def bench(cluster: Cluster, kind: str, *flags: object) -> float:
    """Returns bytes a second."""
    printed = cluster.quipu("bench", kind, TOPIC, "--warmup", 0, *flags, "-o", "json")
    return float(json.loads(printed)["figures"]["bytes_per_s"]["median"])


def topic(cluster: Cluster) -> Any:
    cluster.quipu("backup", "now")
    return status(cluster)["topics"][0]


def stored(cluster: Cluster) -> int:
    described = json.loads(cluster.quipu("topic", "describe", TOPIC, "-o", "json").splitlines()[0])
    return RECORD_BYTES * sum(int(it["high_watermark"]) for it in described["partitions"])


def wait_until_uploaded(cluster: Cluster, local_bytes: int) -> None:
    # A partition keeps what follows its last checkpoint, of at most 64 MiB.
    local_bytes_max = local_bytes + PARTITIONS * 70 * 2**20
    wait("the uploads", lambda: topic(cluster)["local_bytes"] <= local_bytes_max)


def processor_seconds(cluster: Cluster) -> float:
    """Of the nodes, and of all commands that have ended."""
    times = os.times()
    return times.children_user + times.children_system + sum(usage(it).cpu_s for it in cluster.pids)


def metric(cluster: Cluster, name: str) -> list[int]:
    """Its value on each node."""
    values = []
    for port in cluster.metrics_ports:
        with closing(HTTPConnection("127.0.0.1", port, timeout=60)) as connection:
            connection.request("GET", "/metrics")
            text = connection.getresponse().read().decode()
        values.append(int(re.findall(rf"^quipu_{name} (\d+)", text, re.M)[0]))
    return values


@contextmanager
def scratch() -> Iterator[Path]:
    # The unsynced writes of the part before must not slow this one down.
    os.sync()
    with tempfile.TemporaryDirectory(prefix="quipu-backup-") as folder:
        yield Path(folder)


def mb(bytes_per_s: float) -> str:
    return f"{bytes_per_s / 1e6:.0f} MB/s"


def row(what: str, measured: str) -> None:
    print(f"| {what} | {measured} |", flush=True)
