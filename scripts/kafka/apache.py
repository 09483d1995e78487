"""One real Apache Kafka broker from Maven Central, with its defaults, to compare Quipu with."""

import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

import cluster
import wire
from processes import Failed, free_ports, last_lines, run, running
from software import fetch_jars, installed, need

VERSION = "4.4.0"

DEPENDENCIES = [
    ("org.apache.kafka", "kafka_2.13", VERSION),
    ("org.apache.kafka", "kafka-tools", VERSION),
    ("org.apache.logging.log4j", "log4j-slf4j-impl", "2.25.5"),
]

# These programs run for a minute, too short for the optimising compiler to pay off.
JVM_FLAGS = ["-Xmx1G", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC"]

START_SECONDS = 180

# Only what a single broker needs, and no wait before a group's first rebalance.
CONFIG = """\
process.roles=broker,controller
node.id=1
controller.quorum.voters=1@127.0.0.1:{controller_port}
listeners=PLAINTEXT://127.0.0.1:{port},CONTROLLER://127.0.0.1:{controller_port}
controller.listener.names=CONTROLLER
log.dirs={folder}/kafka-data
offsets.topic.replication.factor=1
offsets.topic.num.partitions=1
transaction.state.log.replication.factor=1
transaction.state.log.min.isr=1
group.initial.rebalance.delay.ms=0
"""


def jars() -> Path:
    """The folder with the broker and its tools; downloads them once."""
    folder: Path = installed(
        f"apache-{VERSION}", lambda draft: fetch_jars(draft, DEPENDENCIES), "clients"
    )
    return folder


def java(folder: Path) -> list[str]:
    """The command that runs a class of the jars in a folder."""
    return [need("java"), *JVM_FLAGS, "-cp", f"{folder}/*"]


@contextmanager
def broker(folder: Path) -> Iterator[str]:
    """Runs a broker with its data below `folder`, and yields its address."""
    port, controller_port = free_ports(2)
    config, log = folder / "kafka.properties", folder / "kafka.log"
    config.write_text(CONFIG.format(port=port, controller_port=controller_port, folder=folder))
    storage = ["kafka.tools.StorageTool", "format", "--cluster-id", "cXVpcHUtY29tcGFyaXNvbg"]
    run([*java(jars()), *storage, "--config", config])
    with running([*java(jars()), "kafka.Kafka", config], log) as process:
        address = f"127.0.0.1:{port}"
        wait_until_serving(address, process, log)
        yield address


def wait_until_serving(address: str, process: subprocess.Popen[bytes], log: Path) -> None:
    deadline = time.monotonic() + START_SECONDS
    while process.poll() is None and time.monotonic() < deadline:
        try:
            wire.requests(address)
            return
        except OSError:
            time.sleep(cluster.LOOK_SECONDS)
    raise Failed(f"Kafka did not start\n{last_lines(log.read_text(errors='replace'))}")
