"""The cluster's metrics, and what health and a group's description say about applications."""

import json
import re
import socket
import subprocess
import threading
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, HTTPServer

import pytest
from confluent_kafka import Producer

from cluster import BIN, ROOT, Cluster, until

OPERATING = ROOT / "docs/operating"


@pytest.fixture(scope="module")
def own(tmp_path_factory):
    """Other scenes leave dead letters and rules behind."""
    with Cluster(tmp_path_factory.mktemp("monitoring"), SECRET="s" * 32) as cluster:
        yield cluster


def series(cluster, node=0, **options):
    response = cluster.send("GET", "metrics", node=node, **options)
    lines = response.data.decode().splitlines() if response.status == 200 else []
    pairs = (line.rsplit(" ", 1) for line in lines if not line.startswith("#"))
    return {name: float(value) for name, value in pairs}


def findings(cluster):
    return {it["kind"]: it["what"] for it in cluster.call("GET", "health")["findings"]}


@contextmanager
def runner(cluster, rules):
    (cluster.folder / "rules.toml").write_text(rules)
    command = [BIN / "quipu", "run", "rules.toml", "--session", "2s"]
    with subprocess.Popen(command, cwd=cluster.folder, env=cluster.env) as process:
        try:
            yield
        finally:
            process.kill()


def test_lag_is_a_series_while_it_is_known_and_measuring_it_wakes_no_partition(own):
    def commit(topic, partition, offset):
        own.quipu(
            "group", "commit", "billing", "--topic", topic, "-p", partition, "--offset", offset
        )

    topic = own.topic(2)
    for partition in (0, 1):
        own.quipu("append", topic, "-p", partition, input="1\n2\n3\n")
        commit(topic, partition, 1)
    labels = f'{{group="billing",topic="{topic}"}}'
    found = until(lambda: (it := series(own)).get("quipu_group_lag_records" + labels) == 4 and it)
    assert 0 < found["quipu_group_lag_seconds" + labels] < 60
    assert found['quipu_group_members{group="billing"}'] == 0
    assert found[f'quipu_topic_bytes{{topic="{topic}"}}'] > 0
    assert found['quipu_health_findings{kind="open",severity="advice"}'] == 1
    assert (found["quipu_healthy"], found["quipu_cluster_metrics_unmeasured"]) == (1, 0)

    def active():
        series(own)
        pages = (f"http://127.0.0.1:{node['http_port']}/metrics" for node in own.nodes())
        texts = (own.http.request("GET", page).data.decode() for page in pages)
        return sum(int(re.search(r"\nquipu_groups_active (\d+)", text)[1]) for text in texts)

    # The metadata and the coordinators may be in use.
    idle = own.topic(40)
    for partition in range(40):
        commit(idle, partition, 0)
    until(lambda: active() <= 5)

    single = "single"
    own.quipu("topic", "create", single, "-p", 1, "-r", 1)
    commit(single, 0, 0)
    lag = f'quipu_group_lag_records{{group="billing",topic="{single}"}}'
    lost = own.lines("topic", "describe", single)[0]["partitions"][0]["replicas"][0] - 1
    other = (lost + 1) % 3
    until(lambda: series(own, other).get(lag) == 0)
    with own.killed(lost):
        critical = 'quipu_health_findings{kind="majority_lost",severity="critical"}'
        found = until(lambda: critical in (it := series(own, other)) and lag not in it and it)
    assert found["quipu_group_lag_records" + labels] == 4
    assert found["quipu_cluster_metrics_unmeasured"] == 1
    assert f'quipu_topic_bytes{{topic="{single}"}}' not in found


def test_a_transactions_marker_is_no_lag_in_seconds(own):
    topic = own.topic(1)
    servers = f"127.0.0.1:{own.nodes()[0]['kafka_port']}"
    producer = Producer({"bootstrap.servers": servers, "transactional.id": "exact"})
    producer.init_transactions()
    producer.begin_transaction()
    for value in (b"1", b"2"):
        producer.produce(topic, value)
    producer.commit_transaction()
    lag = f'quipu_group_lag_seconds{{group="exact",topic="{topic}"}}'
    commit = ["group", "commit", "exact", "--topic", topic, "-p", 0, "--offset"]
    own.quipu(*commit, 1)
    until(lambda: series(own).get(lag, 0) > 1)
    own.quipu(*commit, 2)
    found = until(lambda: (it := series(own))[lag] == 0 and it)
    assert found[lag.replace("seconds", "records")] == 1


def test_dead_letters_show_everywhere_until_they_are_dropped(own):
    topic = own.topic(1)
    own.quipu("append", topic, "-k", "ada", input="1\n2\n3\n")
    own.quipu("consume", topic, "--group", "mailer", "--idle-exit", "3s", "--exec", "exit 65")
    counts = {"failed": 1, "waiting": 2}
    assert own.call("GET", "groups/mailer")["dead_letters"] == counts
    assert own.lines("group", "describe", "mailer")[0]["dead_letters"] == counts
    assert "1 dead letters, and 2 events wait" in own.quipu("group", "describe", "mailer")
    assert findings(own)["dead_letters"].endswith("mailer (1 failed, 2 waiting)")
    waiting = 'quipu_group_dead_letters{group="mailer",status="waiting"}'
    until(lambda: series(own).get(waiting) == 2)
    own.call("POST", "groups/mailer/dead-letters/drop", {"all": True})
    assert "dead_letters" not in findings(own)


def test_rules_without_a_runner_show_with_their_overdue_deadline(own):
    orders, late = own.topic(1), own.topic(1)
    rules = f"""name = "shop"
        [rules.unpaid]
        from = "{orders}"
        after = 'type == "placed"'
        expect = 'type == "paid"'
        within = "8s"
        to = "{late}"
    """
    runners = 'quipu_rules_runners{rules="shop"}'
    overdue = 'quipu_rule_overdue_seconds{rules="shop",rule="unpaid"}'
    event = {"specversion": "1.0", "id": "1", "source": "/s", "type": "placed", "subject": "o"}
    with runner(own, rules):
        assert until(lambda: (it := series(own)).get(runners) == 1 and it)[overdue] == 0
        own.call("POST", f"topics/{orders}/events", [event])
        until(lambda: [it["offset"] for it in own.lines("group", "lag", "shop.unpaid")] == [1])
    found = until(lambda: (it := series(own))[overdue] > 1 and it)
    assert found[runners] == 0 and found[overdue] < 30
    assert findings(own)["no_runner"] == "rules have no runner: shop"
    with runner(own, rules):
        until(lambda: series(own)[overdue] == 0)
        assert "no_runner" not in findings(own)


def test_a_circuit_shows_as_open_until_its_service_answers(own):
    class Accept(BaseHTTPRequestHandler):
        def do_POST(self):
            self.rfile.read(int(self.headers["Content-Length"]))
            self.send_response(204)
            self.end_headers()

    service = HTTPServer(("127.0.0.1", 0), Accept, bind_and_activate=False)
    service.socket.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    service.server_bind()
    jobs = own.topic(1)
    own.quipu("append", jobs, input="1\n2\n3\n4\n5\n6\n")
    rules = f"""name = "hooks"
        [rules.call]
        from = "{jobs}"
        webhook = "http://127.0.0.1:{service.server_port}/"
        secret_env = "SECRET"
        attempts = 100
        backoff = "10ms"
    """
    circuit = 'quipu_rule_circuit_open{rules="hooks",rule="call"}'
    with service, runner(own, rules):
        until(lambda: series(own).get(circuit) == 1)
        assert findings(own)["circuit_open"].endswith("hooks.call")
        service.server_activate()
        threading.Thread(target=service.serve_forever, daemon=True).start()
        until(lambda: series(own).get(circuit) == 0)
        service.shutdown()

    names = {name.split("{")[0] for name in series(own)}
    documented = re.findall(r"^\| `(quipu_\w+)", (OPERATING / "alerts.md").read_text(), re.M)
    assert names <= set(documented)
    used = (OPERATING / "cluster-alerts.yaml").read_text()
    used += json.dumps(json.loads((OPERATING / "dashboard.json").read_text()))
    known = {*documented, *re.findall(r"`(quipu_\w+)", (OPERATING / "monitoring.md").read_text())}
    assert {name.removesuffix("_bucket") for name in re.findall(r"quipu_\w+", used)} <= known


def test_the_metrics_need_a_login_that_may_describe_the_cluster(secure):
    secure.quipu("user", "add", "prometheus")
    login = {"Authorization": f"Bearer {secure.quipu('token', 'add', 'prometheus').strip()}"}
    assert secure.send("GET", "metrics").status == 401
    assert secure.send("GET", "metrics", headers=login).status == 403
    secure.quipu("acl", "add", "prometheus", "describe", "cluster")
    until(lambda: series(secure, headers=login).get("quipu_healthy") == 1)
