"""Apache Kafka with acks=all, with a sync before the acknowledgement and without, under its own
load tools."""

from __future__ import annotations

import random
import re
import string
import subprocess
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import replace
from pathlib import Path

from processes import RUN_SECONDS_MAX, SERVERS, Failed, Servers
from processes import free_ports, last_lines, run
from software import fetch_jars, installed, need
from workload import PRODUCERS, REPLICAS, SMALL_BYTES, SMALL_PACE, TARGET_MS
from workload import Figures, Times, Workload
from workload import measure_appends, measure_mixed, measure_reads, percentiles

VERSION = "4.4.0"
# Prints the errors of brokers and tools; Kafka itself brings no binding for its logs.
LOG_VERSION = "2.25.5"

TOPIC = "peers"

# Any cluster has one; this one is never met by another.
CLUSTER_ID = "cXVpcHUtYmVuY2gtcGVlcg"

# Less is unfair to programs that are compiled while they run.
WARMUP_SECONDS_MIN = 10

# Different values that the producers choose from.
VALUES = 1_000

# As Kafka's start script sets them.
JVM_FLAGS = [
    "-Xms1G",
    "-Xmx1G",
    "-XX:+UseG1GC",
    "-XX:MaxGCPauseMillis=20",
    "-XX:InitiatingHeapOccupancyPercent=35",
    "-XX:+ExplicitGCInvokesConcurrent",
]

DEPENDENCIES = [
    ("org.apache.kafka", "kafka_2.13", VERSION),
    ("org.apache.kafka", "kafka-tools", VERSION),
    ("org.apache.logging.log4j", "log4j-slf4j-impl", LOG_VERSION),
]

CONFIG = """\
process.roles=broker,controller
node.id={number}
controller.quorum.voters={voters}
listeners=PLAINTEXT://127.0.0.1:{port},CONTROLLER://127.0.0.1:{peer_port}
controller.listener.names=CONTROLLER
log.dirs={folder}/data-{number}
min.insync.replicas=2
offsets.topic.replication.factor=3
group.initial.rebalance.delay.ms=0
"""


class Brokers:
    """Three servers that Kafka's own tools put load on."""

    # Its producer has five requests in flight, so without batches it measures only their latency.
    # The fixed rate shows that, and each workload costs the start of four JVMs.
    leaves_out = ("single", "latency", "commands", "http")

    def __init__(self):
        java = need("java")
        if "jdk.compiler@" not in run([java, "--list-modules"]):
            raise Failed("there is a JVM, but no Java compiler")
        jars = installed(f"kafka-{VERSION}", lambda folder: fetch_jars(folder, DEPENDENCIES))
        self._java = [java, "-cp", jars / "*"]

    def run(self, workload: Workload, times: Times, folder: Path) -> Figures:
        times = replace(times, warmup=max(times.warmup, WARMUP_SECONDS_MIN))
        with self.running(folder, workload.record_bytes) as (servers, tools):
            if workload.kind in ("mixed", "targeted"):
                return mixed(servers, tools, workload, times)
            tools.ask("create", workload.partitions)
            if workload.kind == "paced":
                return tools.latencies("paced", times, workload.rate)
            if workload.kind == "read":
                tools.produce(times.records)
                tools.wait_for(times.records)
                return measure_reads(servers, lambda: tools.read(times.records), times)
            tools.produce(times.records_max())
            return measure_appends(servers, tools.count, workload, times)

    @contextmanager
    def running(self, folder: Path, record_bytes: int) -> Iterator[tuple[Servers, Tools]]:
        values = folder / "values"
        values.write_text("\n".join(random_values(record_bytes)))
        ports = free_ports(3 * SERVERS)
        addresses = ",".join(f"127.0.0.1:{port}" for port in ports[:SERVERS])
        with Servers(folder) as servers, Tools(self._java, addresses, values) as tools:
            self.start(servers, ports, tools)
            yield servers, tools

    def start(self, servers: Servers, ports: list[int], tools: Tools) -> None:
        """Starts the servers; the first ports are those for clients."""
        raise NotImplementedError


class Kafka(Brokers):
    """Synced or not, it is the same software with one more line of configuration."""

    # The same client on both sides.
    beside = "Quipu, Kafka's clients"
    leaves_out = (*Brokers.leaves_out, "targeted")

    def __init__(self, synced: bool, settings: str = ""):
        self._settings = "log.flush.interval.messages=1\n" * synced + settings
        self.name = "Kafka, synced" if synced else "Kafka, not synced"
        self.about = (
            f"version {VERSION}, combined brokers and controllers (KRaft), one partition with "
            f"{REPLICAS} replicas, `min.insync.replicas=2`, `acks=all`, "
            "`log.flush.interval.messages=1`. Load by its own `ProducerPerformance` and "
            "`ConsumerPerformance` (Java), all producers in one JVM, `batch.size` 256 KiB; "
            f"{VALUES} random values of 64 different characters. "
            f"The warm-up takes at least {WARMUP_SECONDS_MIN} s. "
            "Latencies by a loop around its producer, because its tools count whole milliseconds."
            if synced
            else "the same, with Kafka's default of no sync before the acknowledgement."
        )
        super().__init__()

    def start(self, servers: Servers, ports: list[int], tools: Tools) -> None:
        peer_ports = ports[SERVERS : 2 * SERVERS]
        voters = ",".join(f"{number}@127.0.0.1:{port}" for number, port in enumerate(peer_ports, 1))
        for number, (port, peer_port) in enumerate(zip(ports, peer_ports), 1):
            config = servers.folder / f"server-{number}.properties"
            values = {"number": number, "port": port, "peer_port": peer_port, "voters": voters}
            text = CONFIG.format(folder=servers.folder, **values)
            config.write_text(text + self._settings)
            tools.ask("format", "format", "--cluster-id", CLUSTER_ID, "--config", config)
            servers.start([*self._java, *JVM_FLAGS, "kafka.Kafka", config])


def mixed(servers: Servers, bulk: Tools, workload: Workload, times: Times) -> Figures:
    """The small appends have a JVM of their own, away from the bulk producers' garbage."""
    with bulk.for_topic("small", SMALL_BYTES) as small:
        # As in `quipu bench mixed`.
        bulk.ask("create", 1, f"retention.bytes={2**30}")
        bulk.produce(times.records_max())

        def latencies() -> Figures:
            target = [f"latency.p99={TARGET_MS}ms"] if workload.kind == "targeted" else []
            small.ask("create", 1, *target)
            return small.latencies("paced", times, SMALL_PACE)

        return measure_mixed(
            lambda: measure_appends(servers, bulk.count, workload, times), latencies
        )


def random_values(size: int) -> list[str]:
    """The tools take only text. Seeded, so that two runs append the same."""
    letters = string.ascii_letters + string.digits + "+/"
    chooser = random.Random(1)
    return ["".join(chooser.choices(letters, k=size)) for _ in range(VALUES)]


class Tools:
    """A JVM with KafkaLoad.java, which takes one command after the other."""

    def __init__(self, java: list, addresses: str, values: Path, topic: str = TOPIC):
        self._java = java
        self._topic = topic
        self._server = ["--bootstrap-server", addresses]
        self._values = values
        self._log = values.with_name(f"tools-{topic}.log")
        source = Path(__file__).with_name("KafkaLoad.java")
        with open(self._log, "wb") as log:
            self._process = subprocess.Popen(
                [str(word) for word in [*java, source, addresses, topic]],
                stdin=subprocess.PIPE,
                stdout=subprocess.PIPE,
                stderr=log,
                text=True,
            )

    def __enter__(self) -> Tools:
        return self

    def __exit__(self, *_error: object) -> None:
        self._process.kill()
        self._process.wait()

    def for_topic(self, topic: str, record_bytes: int) -> Tools:
        """Another JVM for the same servers."""
        values = self._values.with_name(f"values-{topic}")
        values.write_text("\n".join(random_values(record_bytes)))
        return Tools(self._java, self._server[1], values, topic)

    def produce(self, records: int) -> None:
        """Begins with it."""
        each = -(-records // PRODUCERS)
        load = ["--topic", self._topic, "--num-records", each, "--throughput", -1]
        # Nobody reads what they say meanwhile.
        load += ["--payload-file", self._values, "--reporting-interval", 86_400_000]
        settings = ["--command-property", "acks=all", "batch.size=262144"]
        self.ask("produce", PRODUCERS, *self._server, *load, *settings)

    def count(self) -> int:
        """Records that are committed."""
        # The producers' threads print too.
        return int(re.findall(r"end (\d+)$", self.ask("end"), re.M)[0])

    def wait_for(self, records: int) -> None:
        deadline = time.monotonic() + RUN_SECONDS_MAX
        while self.count() < records:
            if time.monotonic() > deadline:
                raise Failed(f"{records} records were not there after {RUN_SECONDS_MAX} s")
            time.sleep(0.2)

    def latencies(self, kind: str, times: Times, *rest: object) -> Figures:
        return percentiles(self.ask(kind, self._values, times.warmup, times.seconds, *rest))

    def transactions(self, times: Times) -> list[float]:
        """Transactions a second at the end of the warm-up, and after it."""
        output = self.ask("transact", self._values, times.warmup, times.seconds, PRODUCERS)
        return [float(rate) for rate in re.findall(r"^per_s (.+)$", output, re.M)]

    def read(self, records: int) -> float:
        """The seconds it took, without joining a group."""
        load = ["--topic", self._topic, "--num-records", records, "--hide-header"]
        output = self.ask("consume", *self._server, *load)
        # Of ten columns the fifth is the number of records, the eighth the milliseconds.
        columns = output.strip().splitlines()[-1].split(", ")
        if len(columns) != 10 or int(columns[4]) < records:
            raise Failed(f"not all records were read\n{last_lines(output)}")
        return int(columns[7]) / 1000

    def ask(self, *words: object) -> str:
        """What the command printed."""
        timer = threading.Timer(RUN_SECONDS_MAX, self._process.kill)
        timer.start()
        try:
            self._process.stdin.write("\t".join(map(str, words)) + "\n")
            self._process.stdin.flush()
            output = ""
            for line in self._process.stdout:
                if line == "done\n":
                    return output
                output += line
        except BrokenPipeError:
            pass
        finally:
            timer.cancel()
        raise Failed(f"Kafka's load tools have ended\n{last_lines(self._log.read_text())}")
