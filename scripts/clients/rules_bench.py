"""Measures rules beside Kafka Streams, the memory of open deadlines, and handlers.

    python3 scripts/clients/rules_bench.py target/dist [EVENTS]

Both run exactly once on the same three nodes, over a topic that is already full. A rate is taken
over the second half of the events, when the JVM is warm. Both must emit the same records.
"""

import json
import re
import subprocess
import sys
import tempfile
import time
import uuid
from datetime import UTC, datetime
from pathlib import Path

# BEFORE the imports below: they would leave compiled files in the source.
sys.dont_write_bytecode = True

from cluster import Cluster, Failed
from packages import java_program
from program import Program

EVENTS = 3_000_000
DEADLINES = 1_000_000
PARTITIONS = 6
KEYS = 2_000
SECONDS_MAX = 600
RULES = {
    "route": """where = 'data.delay >= 90'
        data = '{"origin": data.origin, "dest": data.dest, "delay": data.delay}'""",
    "count": """window = "1d"
        lateness = "1h"
        fold = 'n += 1'
        data = 'state.n'""",
    "deadlines": f"""where = 'data.flight < {DEADLINES}'
        by = "correlation"
        after = 'true'
        expect = 'false'
        within = "9000d"
        data = '{{"flight": data.flight}}'""",
}


def main() -> None:
    binaries, count = Path(sys.argv[1]).resolve(), int([*sys.argv, str(EVENTS)][2])
    streams = java_program("StreamsRules.java", ("org.apache.kafka", "kafka-streams", "4.4.0"))
    java = [word for word in streams.command if not str(word).startswith("-X")]
    print("| what | rules | Kafka Streams | ratio |\n|---|---|---|---|")
    with tempfile.TemporaryDirectory() as folder, Cluster(binaries, Path(folder)) as cluster:
        fill(cluster, binaries, count)
        for job in "route", "count":
            fill_cache(cluster)
            with runner(cluster, binaries, job) as program:
                ours = rate(cluster, program, f"{job}.rule", count)
            output = f"streams-{job}"
            cluster.quipu("topic", "create", output, "--partitions", PARTITIONS)
            command = [*java, cluster.kafka, job, "events", output, folder]
            fill_cache(cluster)
            with Program(command, cluster.folder / output, subprocess.DEVNULL) as program:
                theirs = rate(cluster, program, output, count)
                # It looks for closed windows only when it flushes its cache.
                time.sleep(2)
            if records(cluster, job) != records(cluster, output):
                raise Failed(f"the two have emitted different records for `{job}`")
            print(f"| {job}, events/s | {ours:,.0f} | {theirs:,.0f} | {ours / theirs:.1f} |")
        with runner(cluster, binaries, "deadlines") as program:
            rate(cluster, program, "deadlines.rule", count)
            status = Path(f"/proc/{program.process.pid}/status").read_text()
            [peak] = re.findall(r"VmHWM:\s*(\d+)", status)
        open_count = min(count, DEADLINES)
        print(
            f"| peak memory, {open_count:,} open deadlines | {int(peak) * 1024 / 1e6:.0f} MB | | |"
        )
        figures = json.loads(cluster.quipu("bench", "handlers", "-o", "json"))["figures"]
        print(f"| handlers, events/s | {figures['records_per_s']['median']:,.0f} | | |")
        print(f"| the same with a poisoned key | | | {figures['poisoned_ratio']['median']:.2f} |")


def fill(cluster: Cluster, binaries: Path, count: int) -> None:
    """Appends CloudEvents that are a second apart, so silence ends no window during a run."""
    cluster.quipu("topic", "create", "events", "--partitions", PARTITIONS)
    command = [str(binaries / "quipu"), "append", "events", "--nodes", cluster.addresses]
    command += ["--cloudevents", "--key-path", ".subject"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=sys.stderr, text=True) as append:
        assert append.stdin
        for number in range(count):
            moment = datetime.fromtimestamp(1_700_000_400 + number, UTC).isoformat()
            event = uuid.UUID(int=number * 0x9E3779B97F4A7C15F39CC0605CEDC835 % (1 << 128))
            append.stdin.write(
                f'{{"specversion":"1.0","id":"{event}","source":"/bench","type":"departed",'
                f'"subject":"N{number % KEYS}","time":"{moment}","correlationid":"order-{number}",'
                f'"data":{{"carrier":"UA","flight":{number},"origin":"EWR","dest":"IAH",'
                f'"scheduled":"2013-01-01T10:15:00Z","delay":{number * 7 % 101 % 100}}}}}\n'
            )
    if append.returncode != 0:
        raise Failed("the events were not appended")


def fill_cache(cluster: Cluster) -> None:
    """Reads the events, so that neither side is the one that gets them from the disk."""
    cluster.quipu("read", "events", "--format", "%p")


def runner(cluster: Cluster, binaries: Path, job: str) -> Program:
    cluster.quipu("topic", "create", job, "--partitions", PARTITIONS)
    file = cluster.folder / f"{job}.toml"
    file.write_text(f"name = '{job}'\n[rules.rule]\nfrom = 'events'\nto = '{job}'\n{RULES[job]}")
    command = [binaries / "quipu", "run", file, "--nodes", cluster.addresses]
    return Program(command, cluster.folder / job, subprocess.DEVNULL)


def rate(cluster: Cluster, program: Program, group: str, count: int) -> float:
    """Waits until the group has committed all events."""
    began, half = time.monotonic(), None
    while time.monotonic() < began + SECONDS_MAX and program.process.poll() is None:
        time.sleep(0.1)
        try:
            offsets = json.loads(cluster.quipu("group", "describe", group, "-o", "json"))["offsets"]
        except Failed:
            continue
        now, done = time.monotonic(), sum(it["offset"] for it in offsets)
        if done >= count:
            since, before = half or (began, 0)
            return float((done - before) / (now - since))
        half = half or ((now, done) if done >= count / 2 else None)
    raise program.failed(f"has not finished {group}")


def records(cluster: Cluster, topic: str) -> list[str]:
    """Each key and its data, whatever the order of its fields."""
    lines = cluster.quipu("read", topic, "--format", r"%k %s\n").splitlines()
    pairs = (line.split(" ") for line in lines)
    return sorted(f"{key} {json.dumps(json.loads(data), sort_keys=True)}" for key, data in pairs)


if __name__ == "__main__":
    main()
