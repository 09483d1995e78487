"""What a client has to do: bring back what it sent in each codec, and lose nothing while a member
of its group and the node that it talks to are killed."""

from __future__ import annotations

import itertools
import json
import subprocess
import time
from collections import Counter
from pathlib import Path

import lines
import records
import wire
from clients import Client
from cluster import Cluster, Failed
from packages import Installed
from program import Load, Program, wait

EXAMPLES = Path(__file__).parent.parent.parent / "examples"

# What they send and print.
EVENTS = ["placed", "paid", "shipped"]

# Where kafka-python connects to if it is not told.
BY_DEFAULT = "bootstrap_servers='localhost:9092'"

# Some that a new topic has, under Kafka's names.
SETTINGS = ["cleanup.policy=delete", "retention.ms=-1"]

PARTITIONS = 6
MEMBERS = 3

# How long a killed node stays away, and for how long records are sent when it is back.
AWAY_SECONDS = 2
AFTER_SECONDS = 2


class Checks:
    """The checks of one client. Its topics and groups have its name, and its programs end with the
    block."""

    def __init__(self, client: Client, installed: Installed, cluster: Cluster, folder: Path):
        self._client = client
        self._installed = installed
        self._cluster = cluster
        self._folder = folder
        self._programs: list[Program] = []

    def __enter__(self) -> Checks:
        return self

    def __exit__(self, *_error: object) -> None:
        for program in self._programs:
            program.kill()

    def codecs(self, count: int) -> str:
        """Sends `count` records, a part in each codec, and reads them."""
        topic = self._create("codecs")
        sent = list(itertools.islice(records.varied(self._client.lacks), count))
        codecs = self._client.codecs
        for number, codec in enumerate(codecs):
            part = self._folder / f"{codec}.sent"
            part.write_text("".join(map(lines.write, sent[number :: len(codecs)])))
            with open(part, "rb") as stdin:
                self._start("produce", topic, codec, stdin=stdin).finish()
        stored = wire.codecs(self._cluster.kafka, topic, PARTITIONS)
        if stored != set(codecs):
            raise Failed(f"sent as {sorted(codecs)}, but stored as {sorted(stored)}")
        consumer = self._start("consume", topic, topic, "classic")
        self._await([consumer], Counter(sent))
        self._leave([consumer], topic)
        strange = Counter(log_of([consumer]).values()) - Counter(sent)
        if strange:
            raise Failed(f"{strange.total()} records were never sent: {next(iter(strange))}")
        return f"{count:,} records in {len(codecs)} codecs"

    def protocols(self) -> list[str]:
        """The ways to share partitions that both the client and the nodes know."""
        is_new = wire.CONSUMER_GROUP_HEARTBEAT in self._answered()
        return [one for one in self._client.protocols if one == "classic" or is_new]

    def crashes(self, protocol: str) -> str:
        """Three members share a topic that is written to. One of them is killed, and then the node
        that leads a partition."""
        topic = self._create(f"crashes-{protocol}")
        members = [self._start("consume", topic, topic, protocol) for _ in range(MEMBERS)]
        load = Load(self._start("produce", topic, "none", stdin=subprocess.PIPE))
        wait(
            lambda: all(member.consumed() for member in members),
            lambda: members[0].failed("and two more consumers don't share the topic"),
        )
        members[0].kill()
        node = self._cluster.leader(topic)
        self._cluster.kill(node)
        time.sleep(AWAY_SECONDS)
        self._cluster.start(node)
        self._cluster.wait()
        time.sleep(AFTER_SECONDS)
        sent = load.end()
        self._await(members, Counter(itertools.islice(records.numbered(), sent)))
        self._leave(members[1:], topic)
        if self._client.is_idempotent:
            check_order(log_of(members), sent)
        return f"{sent:,} through crashes" + ("" if protocol == "classic" else f" ({protocol})")

    def examples(self) -> None:
        """Runs what a reader of `examples` would, at the address of this cluster."""
        for name in self._client.examples:
            source = self._folder / name
            source.parent.mkdir(exist_ok=True)
            source.write_text(self._addressed((EXAMPLES / name).read_text()))
            # Node.js looks for packages beside the source.
            packages = self._installed.folder / "node_modules"
            if packages.exists():
                (source.parent / packages.name).symlink_to(packages)
            options = {"env": self._installed.environment, "cwd": self._installed.folder}
            command = [*self._installed.runs, source]
            output = source.with_suffix(".printed")
            example = Program(command, output, subprocess.DEVNULL, **options)
            self._programs.append(example)
            if name != self._client.examples[-1]:
                example.finish()
        if self._client.examples:
            wait(
                lambda: all(state in example.printed() for state in EVENTS),
                lambda: example.failed("does not print the events"),
            )

    def _addressed(self, text: str) -> str:
        address = self._cluster.kafka.partition(",")[0]
        # Who names no address means the same one.
        text = text.replace("KafkaConsumer(", f"KafkaConsumer({BY_DEFAULT}, ")
        return text.replace("localhost:9092", address)

    def settings(self) -> None:
        """A topic's settings are shown by each client that makes topics, once the nodes do."""
        if not self._client.makes_topics or wire.DESCRIBE_CONFIGS not in self._answered():
            return
        shown = self._start("settings", self._create("settings"))
        shown.finish()
        missing = set(SETTINGS) - set(shown.printed().splitlines())
        if missing:
            raise shown.failed(f"does not show {', '.join(missing)}")

    def _answered(self) -> dict[int, int]:
        return wire.requests(self._cluster.kafka.partition(",")[0])

    def _create(self, name: str) -> str:
        topic = f"{self._client.name.strip('@').replace('/', '-')}-{name}"
        if self._client.makes_topics:
            self._start("create", topic, PARTITIONS).finish()
        else:
            self._cluster.quipu("topic", "create", topic, "--partitions", PARTITIONS)
        return topic

    def _start(self, verb: str, *words: object, stdin: object = subprocess.DEVNULL) -> Program:
        output = self._folder / f"{len(self._programs) + 1:02}-{verb}"
        command = [*self._installed.command, verb, self._cluster.kafka, *words]
        self._programs.append(Program(command, output, stdin, env=self._installed.environment))
        return self._programs[-1]

    def _await(self, members: list[Program], sent: Counter) -> None:
        """Returns when a group has consumed all that was sent."""

        def missing() -> int:
            return (sent - Counter(log_of(members).values())).total()

        wait(
            lambda: not missing(),
            lambda: members[-1].failed(f"lacks {missing()} of {sent.total()} records"),
        )

    def _leave(self, members: list[Program], group: str) -> None:
        """Members that are asked to end commit what they have consumed."""
        if not self._client.repeats_last_commit:
            wait(
                lambda: not self._behind(members, group),
                lambda: members[0].failed(f"does not commit: {self._behind(members, group)}"),
            )
        for member in members:
            member.process.terminate()
        for member in members:
            member.finish()
        if lags := self._behind(members, group):
            raise Failed(f"the group lags at the end: {lags}")

    def _behind(self, members: list[Program], group: str) -> list[dict]:
        output = self._cluster.quipu("group", "lag", group, "--output", "json")
        lags = [json.loads(line) for line in output.splitlines()]
        late = members if self._client.commits_after_rebalance else []
        return behind(lags, [member.consumed() for member in late])


#: What is in a topic, by partition and offset.
Log = dict[tuple[int, int], lines.Record]


def log_of(members: list[Program]) -> Log:
    """What a group has consumed, once where it was consumed twice."""
    consumed = (one for member in members for one in member.consumed())
    return {(one.partition, one.offset): one.record for one in consumed}


def behind(lags: list[dict], late: list[list[lines.Consumed]]) -> list[dict]:
    """The partitions whose committed offset is not their end. `late` is what each member has
    consumed that may commit for a partition after it has lost it: where it stopped is right too."""
    stops = set()
    for consumed in late:
        stops.update({one.partition: one.offset + 1 for one in consumed}.items())
    lagging = (one for one in lags if (one["offset"] or 0) != one["high_watermark"])
    return [one for one in lagging if (one["partition"], one["offset"]) not in stops]


def check_order(log: Log, sent: int) -> None:
    """Numbered records that an idempotent producer has sent are there once, each key's in order."""
    if len(log) > sent:
        raise Failed(f"{len(log) - sent} records were written twice")
    last: dict[bytes, int] = {}
    for place in sorted(log):
        key, number = log[place].key, int(log[place].value)
        if number < last.get(key, -1):
            raise Failed(f"record {number} of {key} comes after {last[key]}")
        last[key] = number
