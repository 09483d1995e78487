"""Appends that are remembered, so that any topic can be compared with what it must have."""

import json
import random
import subprocess
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from cluster import Cluster
from commands import check, now_ms
from processes import Failed

TOPICS = ["tiered", "local"]
RECORDS_AT_ONCE = 100

#: A record's topic, partition and offset.
Place = tuple[str, int, int]


@dataclass(frozen=True)
class Written:
    key: str
    value: str
    began_ms: float
    acknowledged_ms: float


class Load(threading.Thread):
    """Appends to all partitions of `TOPICS` in turn, and remembers what is acknowledged."""

    def __init__(
        self,
        binaries: Path,
        cluster: Cluster,
        *,
        seed: int = 1,
        pause_seconds: float = 0.3,
        timeout_seconds: int = 120,
    ) -> None:
        super().__init__()
        self._command = [str(binaries / "quipu"), "--nodes", cluster.addresses, "append"]
        self._command += [f"--delivery-timeout={timeout_seconds}s", "-o", "json"]
        self._choices, self._pause_seconds = random.Random(seed), pause_seconds
        self._stop_now = threading.Event()
        # It is held during each append.
        self._turn = threading.RLock()
        self.written: dict[Place, Written] = {}
        self.error: str | None = None

    def __enter__(self) -> Load:
        self.start()
        return self

    def __exit__(self, *_error: object) -> None:
        self.finish()

    def run(self) -> None:
        while not self._stop_now.wait(self._pause_seconds) and self.error is None:
            try:
                self.append(self._choices.choice(TOPICS), f"key-{self._choices.randrange(20)}")
            except Failed as reason:
                self.error = str(reason)

    def finish(self) -> None:
        self._stop_now.set()
        self.join()

    @contextmanager
    def paused(self) -> Iterator[None]:
        with self._turn:
            yield

    def append(self, topic: str, key: str) -> None:
        with self._turn:
            values = [self._choices.randbytes(250).hex() for _ in range(RECORDS_AT_ONCE)]
            command, began_ms = [*self._command, topic, "--key", key], now_ms()
            ran = subprocess.run(command, input="\n".join(values), capture_output=True, text=True)
            check(ran.returncode == 0, ran.stderr)
            [(partition, offsets)] = json.loads(ran.stdout)["partitions"].items()
            for offset, value in enumerate(values, offsets["first"]):
                record = Written(key, value, began_ms, now_ms())
                self.written[topic, int(partition), offset] = record

    def take(self, is_gone: Callable[[Place, Written], bool]) -> dict[Place, Written]:
        """Forgets the records that are erased, trimmed or deleted, and returns them."""
        with self._turn:
            gone = {place: it for place, it in self.written.items() if is_gone(place, it)}
            self.written = {place: it for place, it in self.written.items() if place not in gone}
            return gone

    def compare(
        self, cluster: Cluster, topic: str, *, copy: str | None = None, at_ms: int | None = None
    ) -> int:
        """Checks a topic, or its `copy`, as of now or of a restore's moment. Counts its records."""
        since_ms, name = at_ms or now_ms(), copy or topic
        lines = cluster.quipu("read", name, "-o", "json").splitlines()
        found = {(topic, it["partition"], it["offset"]): it for it in map(json.loads, lines)}
        check(len(found) == len(lines), f"{name} has an offset twice")
        # AFTER the read, which may have seen an append that was not acknowledged yet.
        with self._turn:
            check(self.error is None, f"an append has failed: {self.error}")
            written = {place: it for place, it in self.written.items() if place[0] == topic}
        what = f"{name} as of {since_ms:.0f}"
        for place, it in found.items():
            check(place in written, f"{what} has {place} of {it['key']}: erased, or never appended")
            record = written[place]
            is_same = (it["key"], it["value"]) == (record.key, record.value)
            check(is_same, f"{what} has another record at {place}")
            check(at_ms is None or record.began_ms <= at_ms, f"{what} has the later {place}")
        due = (place for place, it in written.items() if it.acknowledged_ms < since_ms)
        lost = sorted(place for place in due if place not in found)
        check(not lost, f"{what} lacks {len(lost)} records, first {lost[:1]}, last {lost[-1:]}")
        return len(found)

    def compare_all(self, cluster: Cluster, at_ms: int | None = None) -> int:
        return sum(self.compare(cluster, topic, at_ms=at_ms) for topic in TOPICS)
