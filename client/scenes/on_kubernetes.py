"""The image and the chart on a real Kubernetes, which scripts/kubernetes/test.sh starts."""

import itertools
import json
import os
import re
import subprocess
import time
from collections import Counter
from contextlib import contextmanager
from pathlib import Path

import pytest
import urllib3

from cluster import BIN, ROOT, run
from kafka_load import PARTITIONS, Load

WORK = Path(os.environ["WORK"])
CHART = ROOT / "cluster/chart"
OLD, NEW = (f"registry.example/quipu:{tag}" for tag in ("old", "new"))
WAIT = ["--wait", "--timeout", "5m"]
# Three workers on two cores.
SMALL = ["--set", "shareWorkers=true,resources=null,storage.className=local,storage.size=1Gi"]
APPEND_SECONDS_MAX = float(os.environ.get("APPEND_SECONDS_MAX", 2))
VOLUME_NUMBERS = itertools.count()


def kubectl(*words, **options):
    return run("kubectl", *map(str, words), **options)


def helm(*words):
    done = subprocess.run(["helm", *map(str, words)], capture_output=True, text=True)
    assert done.returncode == 0, done.stderr


def eventually(is_so, seconds=240):
    deadline = time.monotonic() + seconds
    while True:
        try:
            assert is_so()
            return
        except AssertionError, subprocess.CalledProcessError, urllib3.exceptions.HTTPError:
            if time.monotonic() > deadline:
                raise
        time.sleep(1)


def add_volumes(count):
    """Empty local volumes on each worker."""
    for worker in ["worker-1", "worker-2", "worker-3"] * count:
        path = WORK / f"volume-{next(VOLUME_NUMBERS)}"
        path.mkdir()
        on_worker = {"key": "kubernetes.io/hostname", "operator": "In", "values": [worker]}
        spec = {"capacity": {"storage": "1Gi"}, "accessModes": ["ReadWriteOnce"]}
        spec |= {"storageClassName": "local", "local": {"path": str(path)}}
        spec["nodeAffinity"] = {
            "required": {"nodeSelectorTerms": [{"matchExpressions": [on_worker]}]}
        }
        apply("v1", "PersistentVolume", path.name, spec=spec)


def apply(version, kind, name, **more):
    document = {"apiVersion": version, "kind": kind, "metadata": {"name": name}} | more
    kubectl("apply", "-f", "-", input=json.dumps(document))


@pytest.fixture(autouse=True, scope="module")
def storage():
    local = {"provisioner": "kubernetes.io/no-provisioner"}
    apply(
        "storage.k8s.io/v1",
        "StorageClass",
        "local",
        volumeBindingMode="WaitForFirstConsumer",
        **local,
    )
    eventually(lambda: kubectl("get", "serviceaccount", "default"))
    add_volumes(6)


@pytest.fixture(autouse=True)
def pods_after_a_failure(request):
    failed_before = request.session.testsfailed
    yield
    if request.session.testsfailed > failed_before:
        print(kubectl("get", "pods,pvc", "-o", "wide"))
        for pod in kubectl("get", "pods", "-o", "name").split():
            subprocess.run(["kubectl", "logs", "--tail=10", "--prefix", pod])


def quipu(*words, release="events", **options):
    """Runs in the first pod, as the manual does."""
    return kubectl("exec", "-i", f"{release}-0", "--", "quipu", *words, **options)


def lines(*words):
    return [json.loads(line) for line in quipu(*words, "-o", "json").splitlines()]


def is_whole(count):
    """All nodes have caught up, and each partition has a replica in every zone."""
    kubectl("rollout", "status", "statefulset/events", "--timeout", "20s")
    nodes = [it for it in lines("node", "ls") if it["standing"] != "removed"]
    zones = {it["node"]: it["rack"] for it in nodes}
    partitions = lines("topic", "describe", "orders")[0]["partitions"]
    spread = {tuple(sorted(zones[node] for node in it["replicas"])) for it in partitions}
    is_healthy = lines("cluster", "health")[0]["healthy"]
    return is_healthy and len(nodes) == count and spread == {("zone-1", "zone-2", "zone-3")}


def replicas_by_node():
    partitions = lines("topic", "describe", "orders")[0]["partitions"]
    return Counter(node for it in partitions for node in it["replicas"])


def test_misspelt_values_are_refused_and_others_are_passed_as_they_are():
    template = ["template", "events", CHART, "--set", "image=x", "--set"]
    for values in ("tls.secretName=a", "replica=5", "replicas=2", "tls.security=required"):
        with pytest.raises(AssertionError, match="schema"):
            helm(*template, values)
    rendered = run("helm", *template, "settings.backup.interval.ms=1000,config.log-levl=null")
    assert "'backup.interval.ms'='1000'" in rendered and "LEVL" not in rendered


def test_the_image_is_a_node_for_development():
    kubectl("run", "dev", "--image", NEW, "--", "--dev")
    eventually(lambda: '"kafka":"127.0.0.1:9092"' in kubectl("logs", "dev"))
    address = kubectl("get", "pod", "dev", "-o", "jsonpath={.status.podIP}")
    assert urllib3.request("GET", f"http://{address}:9600/v1/health").json()["healthy"]
    kubectl("exec", "dev", "--", "quipu", "topic", "create", "orders")
    # Without CA certificates it fails before it connects.
    store = "AWS_ACCESS_KEY_ID=a AWS_SECRET_ACCESS_KEY=b AWS_ENDPOINT_URL=http://127.0.0.1:1"
    command = ["kubectl", "exec", "dev", "--", "sh", "-c", f"{store} quipu backup verify s3://b/f"]
    assert "refused" in subprocess.run(command, capture_output=True, text=True).stderr
    kubectl("delete", "pod", "dev")


def test_changes_that_would_hang_are_refused_and_the_size_of_volumes_can_change():
    def upgrade(values):
        helm("upgrade", "sized", CHART, "--reuse-values", "--set", values, *WAIT)

    def pods():
        uids = "jsonpath={.items[*].metadata.uid}"
        return kubectl("get", "pods", "-l", "app.kubernetes.io/component=node", "-o", uids)

    add_volumes(1)
    values = f"image={NEW},shareWorkers=false,storage.size=500Mi,stopDelaySeconds=0"
    helm("install", "sized", CHART, *SMALL, "--set", values, *WAIT)
    with pytest.raises(AssertionError, match="set shareWorkers first"):
        upgrade("replicas=5,shareWorkers=true")
    with pytest.raises(AssertionError, match="enlarge volumes"):
        upgrade("storage.size=900Mi")
    before = pods()
    kubectl("delete", "statefulset", "sized", "--cascade=orphan")
    upgrade("storage.size=900Mi")
    assert pods() == before
    assert quipu("cluster", "health", release="sized").startswith("healthy")
    helm("uninstall", "sized", *WAIT)


@pytest.mark.timeout(1500)
def test_no_append_fails_or_waits_while_the_cluster_is_operated():
    helm("install", "events", CHART, "--set", f"image={OLD}", *SMALL, *WAIT)
    quipu("topic", "create", "orders", "-p", PARTITIONS)
    load = Load("events.default.svc:9092")
    load.start()
    eventually(lambda: load.consumed)
    slowest = {}

    @contextmanager
    def step(name, count=3):
        load.slowest = 0
        yield
        eventually(lambda: is_whole(count))
        slowest[name] = round(load.slowest, 2)
        print(f"{name}: the slowest append took {slowest[name]} s")

    def upgrade(values):
        helm("upgrade", "events", CHART, "--reuse-values", "--set", values, *WAIT)

    try:
        with step("upgrade"):
            upgrade(f"image={NEW}")
        with step("roll back"):
            helm("rollback", "events", *WAIT)
        with step("upgrade and finalize"):
            upgrade(f"image={NEW}")
            quipu("upgrade", "finalize")
            upgrade("settings.balance=all")
        for worker in ("worker-1", "worker-2", "worker-3"):
            with step(f"drain {worker}"):
                kubectl("drain", worker, "--timeout", "130s")
                time.sleep(5)
                kubectl("uncordon", worker)
        with step("lose a volume"):
            kubectl("delete", "pvc", "data-events-1", "--wait=false")
            kubectl("delete", "pod", "events-1")
        with step("scale to 5", count=5):
            upgrade("replicas=5")
            eventually(lambda: len(replicas_by_node()) == 5)
        with step("scale to 3"):
            upgrade("replicas=3")
        with pytest.raises(AssertionError, match="pre-upgrade hooks failed"):
            upgrade("replicas=1")
        assert is_whole(3)
        acknowledged = set(load.acknowledged)
        eventually(lambda: acknowledged <= load.consumed)
    finally:
        load.producing = False
        load.join()
    print(f"{len(load.acknowledged)} appends")
    assert not load.errors and load.acknowledged <= load.stored()
    assert max(slowest.values()) <= APPEND_SECONDS_MAX, slowest
    helm("uninstall", "events")


def test_a_secure_release_has_outside_listeners_runners_and_sql(tmp_path):
    def add_secret(name, hosts):
        run(BIN / "quipu", "certificate", tmp_path, name, "--node-at", hosts)
        files = {"ca.crt": "authority.pem", "tls.crt": f"{name}.pem", "tls.key": f"{name}.key"}
        files = (f"--from-file={key}={tmp_path / file}" for key, file in files.items())
        kubectl("create", "secret", "generic", name, *files)

    outside = "safe.default.svc.cluster.local"
    add_secret("nodes", f"*.safe.default.svc,*.{outside},safe-client.default.svc")
    values = {"image": NEW, "tls": {"secret": "nodes"}, "settings": {"backup.window.ms": 86400000}}
    values["external"] = {"kafkaHost": "{pod}." + outside, "httpOrigins": ["https://a.example"]}
    (tmp_path / "values").write_text(json.dumps(values))
    release = ["safe", CHART, "-f", tmp_path / "values", *SMALL]
    helm("install", *release, *WAIT, "--wait-for-jobs")

    def admin(*words, **options):
        return quipu(
            "--tls-certificate", "/etc/quipu/tls/tls.crt", *words, release="safe", **options
        )

    assert "86400000" in admin("cluster", "settings", "-o", "json")
    assert admin("cluster", "health").startswith("healthy")
    for topic in ("orders", "large"):
        admin("topic", "create", topic, "-p", PARTITIONS)
    admin("user", "add", "shop", "--no-password")
    admin("acl", "add", "shop", "admin")
    token = admin("token", "add", "shop").strip()
    kubectl("create", "secret", "generic", "shop", f"--from-literal=QUIPU_TOKEN={token}")
    rules = 'name = "shop"\n[rules.copy]\nfrom = "orders"\nto = "large"\n'
    values["rules"] = {"shop": {"file": rules, "secret": "shop"}}
    has_sql = (WORK / "programs/quipu-sql").exists()
    if has_sql:
        add_secret("sql", "safe-sql.default.svc")
        values["sql"] = {"replicas": 1, "tlsSecret": "sql"}
    else:
        print("SQL in the chart: skipped, quipu-sql is not built")
    # The manual's file, but with this API server's address, because it has no Service.
    issuers = re.search(r"\[k8s\]\n[^`]+", (ROOT / "docs/operating/openid.md").read_text())[0]
    issuer = json.loads(kubectl("get", "--raw", "/.well-known/openid-configuration"))["issuer"]
    values["oidcIssuers"] = re.sub(r"https://[\w.]+", issuer, issuers)
    (tmp_path / "values").write_text(json.dumps(values))
    helm("upgrade", *release, *WAIT, "--wait-for-jobs")

    account = kubectl("create", "token", "default", "--audience=quipu").strip()
    http = urllib3.PoolManager(ca_certs=f"{tmp_path}/authority.pem")
    api = "https://safe-0.safe.default.svc:9600/v1"
    own = http.request("GET", f"{api}/login", headers={"Authorization": f"Bearer {account}"}).json()
    assert own.get("groups") == ["group:k8s:default"], own

    load = Load(f"safe-0.{outside}:9093")
    load.config |= {"security.protocol": "SSL", "ssl.ca.location": f"{tmp_path}/authority.pem"}
    load.config["ssl.certificate.location"] = f"{tmp_path}/nodes.pem"
    load.config["ssl.key.location"] = f"{tmp_path}/nodes.key"
    load.start()
    try:
        eventually(lambda: load.consumed and admin("read", "large", "-n", 1))
    finally:
        load.producing = False
        load.join()
    assert not load.errors
    if has_sql:
        query = {"sql": "SELECT count(*) FROM orders"}
        login = {"Authorization": f"Bearer {token}"}
        answer = http.request("POST", f"{api}/sql", json=query, headers=login).json()
        assert answer.get("rows") == [[str(len(load.acknowledged))]], answer

    monitoring = ["--set", "monitoring.enabled=true,monitoring.tokenSecret=prometheus"]
    rendered = run("helm", "template", *map(str, release), *monitoring)
    assert all(it in rendered for it in ("PodMonitor", "QuipuConsumerLag", "grafana_dashboard"))
