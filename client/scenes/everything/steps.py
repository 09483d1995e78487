"""The operator, and a handler for each topic that fails on some records."""

import re
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

import quipu

from cluster import until

from .history import KEYS, PARTITIONS, SECRET, TOPICS

COMPACTION = {
    "cleanup.policy": "compact,delete", "max.compaction.lag.ms": 1000, "segment.ms": 1000,
    "delete.retention.ms": 500,
}  # fmt: skip
SETTINGS = {
    "Keys": {"keys": "indexed", "partitioner": "murmur2"},
    "UniqueIds": {"ids": "unique"},
    "EventIndex": {"events": "indexed"},
    "Compaction": COMPACTION,
    "Proofs": {"proofs": "on"},
    "Tier": {"remote.storage.enable": "true", "local.retention.ms": 0},
}
# The handler fails on one record of so many.
FAILS_EVERY = 23


class Operator:
    def __init__(self, history, rng, cluster):
        self.history, self.rng, self.cluster = history, rng, cluster
        self.client = quipu.Client(cluster.urls)
        self.steps, self.last_step = [], (0, 0)
        """The count of steps, and the topic of the last one."""
        cluster.quipu("backup", "enable", cluster.folder / "store")
        cluster.quipu("cluster", "set", "backup.interval.ms=2000")
        events = [quipu.NewEvent("t", subject=str(key)) for key in KEYS]
        placed = self.client.append(cluster.topic(len(PARTITIONS)), events).events
        history.partitions = {key: it.partition for key, it in zip(KEYS, placed, strict=True)}
        for topic in (0, 1):
            self.create(topic)

    def step(self):
        """Takes each kind of step before it repeats one."""
        if not self.steps:
            self.steps = [self.erase, self.erase, self.trim, self.alter, self.restore, self.replace]
            self.rng.shuffle(self.steps)
        topic = self.rng.randrange(2)
        self.steps.pop()(topic)
        self.last_step = self.last_step[0] + 1, topic
        self.audit(topic)

    def finish(self):
        for topic in (0, 1):
            until(lambda topic=topic: self.has_handled_all(topic))
        self.erase(0)
        try:
            until(lambda: not self.open_erasures())
        except AssertionError as error:
            raise AssertionError(f"erasures are not complete: {self.open_erasures()}") from error
        self.note_copies(is_after_erasures=True)

    def open_erasures(self):
        return [it for it in self.cluster.call("GET", "integrity")["erasures"] if not it["done_ms"]]

    @contextmanager
    def handlers(self):
        stop = threading.Event()
        with ThreadPoolExecutor(2) as threads:
            running = [threads.submit(self.run_handler, name, stop) for name in TOPICS]
            try:
                paths = [f"topics/{name}.dead-letters" for name in TOPICS]
                until(lambda: all(self.cluster.send("GET", it).status == 200 for it in paths))
                yield
            finally:
                stop.set()
                for it in running:
                    it.result()

    def run_handler(self, name, stop):
        def handle(event):
            number = int(event.headers["ce_number"])
            call = {"number": number, "at": self.history.tick()}
            self.history.model["handler_calls"].append(
                call | {"is_handled": number % FAILS_EVERY > 0}
            )
            if not number % FAILS_EVERY:
                raise quipu.PermanentError

        while not stop.is_set():
            try:
                self.client.process(name, handle, group=name, stop=stop, after_failure="continue")
            except quipu.QuipuError as error:
                # After a trim, a user must move the group. A topic may be missing at the start.
                if error.code == "OFFSET_OUT_OF_RANGE":
                    self.skip_trimmed(name)
                elif error.code != "UNKNOWN_TOPIC":
                    raise
                stop.wait(0.3)

    def skip_trimmed(self, name):
        try:
            self.cluster.quipu("group", "seek", name, "--topic", name, "--to", "earliest")
        except AssertionError as error:
            self.history.model["notes"].append([self.history.tick(), str(error)])

    def create(self, topic):
        chances = {"Keys": 0.8, "UniqueIds": 0.5, "EventIndex": 0.7}
        drawn = [it for it in SETTINGS if self.rng.random() < chances.get(it, 0.25)]
        settings = {name: value for it in drawn for name, value in SETTINGS[it].items()}
        self.cluster.topic(len(PARTITIONS), TOPICS[topic], **{"keys": None} | as_text(settings))
        self.begin_life(topic, dict.fromkeys(drawn, 0))

    def begin_life(self, topic, settings, restore=None):
        life = {"topic": topic, "span": self.history.span(), "settings": settings}
        self.history.lives[topic] = life | {"restore": restore}
        self.history.model["lives"].append(self.history.lives[topic])

    def alter(self, topic):
        feature = self.rng.choice([it for it in SETTINGS if it != "UniqueIds"])
        self.history.lives[topic]["settings"].setdefault(feature, self.history.tick())
        pairs = (f"{name}={value}" for name, value in SETTINGS[feature].items())
        self.cluster.quipu("topic", "set", TOPICS[topic], *pairs)

    def erase(self, topic):
        """Prefers a key that has a dead letter."""
        records = [self.history.model["records"][it] for it in self.note_copies()]
        key = self.rng.choice([it["key"] for it in records if it["topic"] == topic] or KEYS)
        erasure = {"topic": topic, "key": key, "span": self.history.span()}
        self.history.model["erasures"].append(erasure)
        try:
            self.client.erase(TOPICS[topic], str(key), now=True)
            self.history.end(erasure["span"])
        except quipu.QuipuError as error:
            assert error.may_have_happened, error

    def trim(self, topic):
        partition = self.rng.choice(PARTITIONS)
        events = self.client.read(TOPICS[topic], partitions=str(partition))
        before = self.rng.choice([it.offset for it in events] or [0])
        trim = {"topic": topic, "partition": partition, "before": before}
        self.history.model["trims"].append(trim | {"span": (span := self.history.span())})
        self.cluster.quipu(
            "partition", "trim", TOPICS[topic], partition, "--before", before, "--yes"
        )
        self.history.end(span)

    def delete(self, topic):
        self.history.end(self.history.lives[topic]["span"])

        def is_deleted():
            # Under load, the wait for the backup may outlast a call.
            self.cluster.send("DELETE", f"topics/{TOPICS[topic]}")
            return self.cluster.send("GET", f"topics/{TOPICS[topic]}").status == 404

        until(is_deleted)

    def replace(self, topic):
        self.delete(topic)
        self.create(topic)

    def restore(self, topic):
        parent, complete = self.history.lives[topic], self.history.tick()
        self.cluster.quipu("backup", "now")
        self.delete(topic)
        self.cluster.quipu("restore", "--topic", TOPICS[topic])
        ends = self.client.describe_topic(TOPICS[topic]).ancestors[0].end_offsets
        index = self.history.model["lives"].index(parent)
        restore = {"parent": index, "shared_ends": ends, "complete": complete}
        self.begin_life(topic, dict(parent["settings"]), restore)

    def audit(self, topic):
        """Notes the handler's offsets, and THEN its letters. Returns the offsets."""
        span, group = self.history.span(), f"groups/{TOPICS[topic]}"
        answers = [self.cluster.send("GET", f"{group}/offsets")]
        answers.append(self.cluster.send("GET", f"{group}/dead-letters", limit=10_000))
        if any(it.status in (404, 503, 504) for it in answers):
            return {}
        offsets = {it["partition"]: it["offset"] for it in answers[0].json()["offsets"]}
        events = [it["event"] for it in answers[1].json()["letters"]]
        audit = {"topic": topic, "span": self.history.end(span), "offsets": offsets}
        letters = [int(it["headers"]["ce_number"]) for it in events]
        self.history.model["audits"].append(audit | {"letters": letters})
        return offsets

    def has_handled_all(self, topic):
        events, offsets = list(self.client.read(TOPICS[topic])), self.audit(topic)
        return all(it.offset < offsets.get(it.partition, 0) for it in events)

    def note_copies(self, is_after_erasures=False):
        """Notes whose data is in the topics of the letters, and returns those numbers."""
        span, text = self.history.span(), ""
        for name in TOPICS:
            text += str([it.data for it in self.client.read(f"{name}.dead-letters")])
        numbers = sorted({int(it) for it in re.findall(SECRET + r"(\d+)", text)})
        copies = {"holder": "Handler", "span": self.history.end(span), "numbers": numbers}
        self.history.model["copies"].append(copies | {"is_after_erasures": is_after_erasures})
        return numbers


def as_text(settings):
    return {name: str(value) for name, value in settings.items()}
