"""Six nodes in three racks lose one under load, with no command, while Prometheus watches."""

import json
import os
import random
import re
import socket
import subprocess
import time
from collections import Counter
from contextlib import ExitStack

import pytest
import urllib3

from cluster import BIN, ROOT, run, until
from kafka_load import PARTITIONS, Load

RACKS = dict(enumerate("aabbcc", start=1))
GRPC, METRICS, API, KAFKA, PROMETHEUS = 0, 10, 20, 30, 40
HTTP = urllib3.PoolManager(retries=False, timeout=10)


class Nodes:
    def __init__(self, folder):
        self.folder, self.running = folder, {}
        self.env = {name: value for name, value in os.environ.items() if "QUIPU" not in name}
        bases = random.sample(range(12000, 14000, 50), 40)
        self.base = next(base for base in bases if all(map(is_free, range(base, base + 50))))

    def at(self, kind, nodes=RACKS):
        return [f"127.0.0.1:{self.base + kind + node}" for node in nodes]

    def start(self, node):
        flags = {"node-id": node, "rack": RACKS[node], "data-dir": self.folder / str(node)}
        flags["join"] = ",".join(self.at(GRPC))
        kinds = {"listen": GRPC, "http-listen": METRICS, "api-listen": API, "kafka-listen": KAFKA}
        flags |= {flag: self.at(kind, [node])[0] for flag, kind in kinds.items()}
        command = [BIN / "quipud", *(f"--{flag}={value}" for flag, value in flags.items())]
        with open(self.folder / f"{node}.log", "a") as log:
            self.running[node] = subprocess.Popen(command, env=self.env, stderr=log)

    def kill(self, *nodes):
        for node in nodes:
            self.running[node].kill()
            self.running.pop(node).wait()

    def command(self, *arguments):
        return [BIN / "quipu", "--nodes", ",".join(self.at(GRPC, self.running)), *arguments]

    def quipu(self, *arguments):
        text = run(*map(str, self.command(*arguments, "-o", "json")), env=self.env)
        return [json.loads(line) for line in text.splitlines()]

    def findings(self):
        health = HTTP.request("GET", f"http://{self.at(API, self.running)[0]}/v1/health").json()
        return {finding["kind"] for finding in health["findings"]} - {"open", "disk_slow"}

    def partitions(self):
        return self.quipu("topic", "describe", "orders")[0]["partitions"]

    def is_ready(self, node):
        try:
            return HTTP.request("GET", f"http://{self.at(METRICS, [node])[0]}/readyz").status == 200
        except urllib3.exceptions.HTTPError:
            return False


def is_free(port):
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) != 0


@pytest.fixture
def nodes(tmp_path):
    nodes = Nodes(tmp_path)
    try:
        for node in RACKS:
            nodes.start(node)
        init = [BIN / "quipu", "cluster", "init", "--nodes", ",".join(nodes.at(GRPC)[:5])]
        until(lambda: subprocess.run(init, env=nodes.env, capture_output=True).returncode == 0)
        until(lambda: all(map(nodes.is_ready, RACKS)))
        until(lambda: all(node["rack"] for node in nodes.quipu("node", "ls")))
        nodes.quipu("topic", "create", "orders", "-p", PARTITIONS)
        until(lambda: not nodes.findings())
        yield nodes
    finally:
        nodes.kill(*nodes.running)


class Alerts:
    """Prometheus with the shipped rules, in which minutes are made seconds."""

    def __init__(self, nodes, stack):
        rules = (ROOT / "docs/operating/cluster-alerts.yaml").read_text()
        rules = re.sub(r"for: (\d)m", r"for: \1s", rules).replace("[1m]", "[10s]")
        (nodes.folder / "rules.yaml").write_text(rules.replace("> 300", "> 5"))
        job = {"job_name": "quipu-cluster", "metrics_path": "/v1/metrics"}
        job["static_configs"] = [{"targets": nodes.at(API, [1, 3, 5])}]
        times = {"scrape_interval": "4s", "scrape_timeout": "4s", "evaluation_interval": "1s"}
        config = {"global": times, "rule_files": ["rules.yaml"], "scrape_configs": [job]}
        (nodes.folder / "prometheus.yml").write_text(json.dumps(config))
        self.url = f"http://{nodes.at(PROMETHEUS, [0])[0]}/api/v1"
        command = ["prometheus", "--config.file=prometheus.yml", "--storage.tsdb.path=tsdb"]
        command.append(f"--web.listen-address={nodes.at(PROMETHEUS, [0])[0]}")
        process = subprocess.Popen(command, cwd=nodes.folder, stderr=subprocess.DEVNULL)
        stack.enter_context(process)
        stack.callback(process.kill)
        until(lambda: self.query("quipu_healthy"))
        self.began = time.time()

    def query(self, query, call="query", **more):
        try:
            answer = HTTP.request("GET", f"{self.url}/{call}", fields={"query": query} | more)
        except urllib3.exceptions.HTTPError:
            return []
        assert answer.status in (200, 503), answer.data
        return answer.json()["data"]["result"] if answer.status == 200 else []

    def firing(self):
        return {name_of(alert) for alert in self.query('ALERTS{alertstate="firing"}')}

    def times_fired(self):
        span = {"start": self.began, "end": time.time(), "step": 1}
        fired = Counter()
        for alert in self.query('ALERTS{alertstate="firing"}', "query_range", **span):
            times = [at for at, _ in alert["values"]]
            gaps = (later - earlier > 1.5 for earlier, later in zip(times, times[1:], strict=False))
            fired[name_of(alert)] += 1 + sum(gaps)
        return fired


def name_of(alert):
    return alert["metric"].get("kind", alert["metric"]["alertname"])


def test_a_rack_is_lost_and_returns_and_each_alert_fires_once_and_clears(nodes):
    def racks():
        return {"".join(sorted(RACKS[n] for n in it["replicas"])) for it in nodes.partitions()}

    assert racks() == {"abc"}
    nodes.quipu("cluster", "set", "balance.dead.after.ms=15000", "balance.delay.ms=3000")
    with ExitStack() as stack:
        load = Load(",".join(nodes.at(KAFKA)))
        load.start()
        stack.callback(setattr, load, "producing", False)
        alerts = Alerts(nodes, stack)
        for panel in json.loads((ROOT / "docs/operating/dashboard.json").read_text())["panels"]:
            for target in panel["targets"]:
                alerts.query(target["expr"].replace("$__rate_interval", "1m"))
        until(lambda: alerts.query('quipu_group_lag_records{group="billing"}'))

        load.consuming = False
        until(lambda: alerts.firing() == {"QuipuConsumerLag"})
        # The rack of the group's coordinator.
        rack = RACKS[nodes.quipu("group", "describe", "billing")[0]["leader_node"]]
        lost = [node for node in RACKS if RACKS[node] == rack]
        nodes.kill(*lost)
        until(lambda: alerts.firing() >= {"QuipuConsumerLag", "node_down"})
        assert "balancer_waits" in nodes.findings()
        until(lambda: all(len(it) == 3 and rack not in it for it in racks()))
        until(lambda: nodes.findings() == {"node_down", "rack_risk"})
        until(lambda: "rack_risk" in alerts.firing())

        load.consuming = True
        for node in lost:
            nodes.start(node)
        until(lambda: racks() == {"abc"} and not nodes.findings())
        until(lambda: all(it["leader"] == it["replicas"][0] for it in nodes.partitions()))
        until(lambda: not alerts.firing())
        fired = alerts.times_fired()
    load.join()
    print(f"{len(load.acknowledged)} appends, the slowest {load.slowest:.2f} s; alerts: {fired}")
    assert not load.errors and load.acknowledged <= load.stored()
    assert [fired[name] for name in ("QuipuConsumerLag", "node_down", "rack_risk")] == [1, 1, 1]


def test_a_move_to_a_node_that_dies_is_cancelled(nodes):
    nodes.quipu("cluster", "set", "balance=leaders")
    before = nodes.partitions()[0]["replicas"]
    target = max(set(RACKS) - set(before))
    to = ",".join(map(str, [*before[:2], target]))
    # A full partition takes longer to copy than the commands take to run.
    command = nodes.command("append", "orders", "-p", "0")
    run(*map(str, command), env=nodes.env, input=("x" * 99_999 + "\n") * 2_000)
    nodes.quipu("partition", "move", "orders", 0, "--to", to, "--no-wait")
    nodes.kill(target)
    assert nodes.quipu("partition", "moves")[0]["moves"]
    assert nodes.quipu("partition", "cancel-move", "orders", 0)[0]["cancelled"]
    until(lambda: not nodes.quipu("partition", "moves")[0]["moves"])
    assert nodes.partitions()[0]["replicas"] == before
    assert not nodes.quipu("partition", "cancel-move", "orders", 0)[0]["cancelled"]
    run(*map(str, command), env=nodes.env, input="after\n")
