"""Logins by the tokens of a real Keycloak, which last 20 s, and of a real Kubernetes."""

import asyncio
import base64
import hmac
import json
import re
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from itertools import count
from pathlib import Path

import pytest
import quipu
import quipu.aio
from confluent_kafka import Consumer, Producer
from playwright.sync_api import expect

import test_console_tasks as tasks
from chromium import link, review
from cluster import BIN, ROOT, Cluster, until
from issuers import PASSWORD, SECRET, TOKEN_SECONDS, Keycloak, Kubernetes, cached, from_maven

LEEWAY_SECONDS = 15
SERVICE = "acme:service-account-billing"
JARS = [
    "org.apache.kafka:kafka-clients:4.4.0",
    "org.bitbucket.b_c:jose4j:0.9.7",
    "org.slf4j:slf4j-api:1.7.36",
    "org.slf4j:slf4j-simple:1.7.36",
    "com.fasterxml.jackson.core:jackson-annotations:2.23",
    *(f"com.fasterxml.jackson.core:jackson-{it}:2.23.1" for it in ["core", "databind"]),
]
TYPESCRIPT = """
const [, client, urls, tokenUrl, clientSecret, topic] = process.argv;
const { Client, clientCredentials } = await import(client);
const token = clientCredentials({ tokenUrl, clientId: "billing", clientSecret });
const quipu = new Client(urls, { token });
let count = 0;
for (; count < 10000 && !(await import("node:fs")).existsSync("end"); count++) {
  await quipu.append(topic, { type: "counted" });
  await new Promise((wake) => setTimeout(wake, 100));
}
console.log(count);
"""

pytestmark = pytest.mark.timeout(600)


@pytest.fixture(scope="module")
def keycloak(tmp_path_factory):
    with Keycloak(tmp_path_factory.mktemp("keycloak")) as keycloak:
        keycloak.start()
        yield keycloak


@pytest.fixture(scope="module")
def cluster(tmp_path_factory, keycloak):
    folder = tmp_path_factory.mktemp("openid")
    (folder / "issuers.toml").write_text(f"""[acme]
        url = "{keycloak.url}"
        audience = "quipu-api"
        user-claim = "preferred_username"
        client-id = "quipu"
        leeway-seconds = {LEEWAY_SECONDS}""")
    variables = {
        "QUIPUD_OIDC_ISSUERS": str(folder / "issuers.toml"),
        "QUIPUD_KAFKA_LOGINS": "oidc",
        "XDG_CONFIG_HOME": str(folder),
        "HOOK_SECRET": "whsec_" + "A" * 32,
    }
    with Cluster(folder, "--secure", **variables) as cluster:
        keycloak.allow_console(cluster.urls[0])
        cluster.quipu("user", "add", "scenes", "--no-password")
        cluster.token = cluster.quipu("token", "add", "scenes").strip()
        for topic in ["tickets", "wages"]:
            cluster.topic(1, topic)
        for rule in [
            "scenes admin",
            "group:acme:/shop admin",
            "group:acme:/support consumer topic:tickets group:support",
            "group:acme:/services all topic:t-* group:t-*",
        ]:
            cluster.quipu("acl", "add", *rule.split())
        yield cluster


def whoami(cluster, token):
    return cluster.send("GET", "login", headers={"Authorization": f"Bearer {token}"}).json()


def encoded(data):
    return base64.urlsafe_b64encode(data).decode().rstrip("=")


def header_of(token):
    return json.loads(base64.urlsafe_b64decode(token.split(".")[0] + "=="))


def sign_in(page, user):
    page.get_by_label("Username").fill(user)
    page.get_by_label("Password", exact=True).fill(PASSWORD)
    page.get_by_role("button", name="Sign In").click()


def open_console(cluster, page, user, view=""):
    page.goto(f"{cluster.urls[0]}/#/{view}")
    tasks.press(page, "Sign in with acme")
    sign_in(page, user)
    expect(page.get_by_role("button", name=f"Log out acme:{user}")).to_be_visible()


def test_every_algorithm_logs_in(cluster, keycloak):
    families = [f"{family}{bits}" for family in ["RS", "PS"] for bits in [256, 384, 512]]
    for algorithm in [*families, "ES256", "ES384", "EdDSA"]:
        name = algorithm.lower()
        keycloak.add_service(name, attributes={"access.token.signed.response.alg": algorithm})
        token = keycloak.token(name)
        assert header_of(token)["alg"] == algorithm
        assert whoami(cluster, token) == {"user": f"acme:service-account-{name}", "groups": []}


def test_a_wrong_token_is_refused_with_its_reason(cluster, keycloak):
    keycloak.add_service("brief", attributes={"access.token.lifespan": "1"})
    keycloak.add_service("other", mappers=[])
    brief, token = keycloak.token("brief"), keycloak.token()
    assert whoami(cluster, token) == {"user": SERVICE, "groups": ["group:acme:/services"]}
    _, claims, signature = token.split(".")

    def signed_by(algorithm):
        return f"{encoded(json.dumps(header_of(token) | {'alg': algorithm}).encode())}.{claims}"

    public_key = keycloak.http.request("GET", keycloak.url).json()["public_key"].encode()
    by_public_key = encoded(hmac.digest(public_key, signed_by("HS256").encode(), "sha256"))
    for wrong, reason in [
        (f"{signed_by('none')}.", "it is unsigned"),
        (f"{signed_by('HS256')}.{by_public_key}", 'it is signed by "HS256"'),
        (f"{signed_by('PS256')}.{signature}", "no algorithm of its key"),
        (f"{signed_by('RS256')}.{brief.split('.')[2]}", "its signature is wrong"),
        (keycloak.token("other"), 'its audience is "account", not "quipu-api"'),
    ]:
        assert reason in whoami(cluster, wrong)["detail"]
    until(lambda: "it expired" in whoami(cluster, brief).get("detail", ""))
    until(lambda: f"oidc of {SERVICE}: the token is refused" in cluster.quipu("read", "_audit"))


def java(jars, cluster, keycloak, topic):
    module = "org.apache.kafka.common.security.oauthbearer"
    (cluster.folder / "java.properties").write_text(f"""
        bootstrap.servers=127.0.0.1:{cluster.nodes()[0]["kafka_port"]}
        group.id={topic}
        auto.offset.reset=earliest
        security.protocol=SASL_SSL
        ssl.truststore.type=PEM
        ssl.truststore.location={cluster.authority}
        sasl.mechanism=OAUTHBEARER
        sasl.login.callback.handler.class={module}.OAuthBearerLoginCallbackHandler
        sasl.oauthbearer.token.endpoint.url={keycloak.token_url}
        sasl.jaas.config={module}.OAuthBearerLoginModule required \\
            clientId="billing" clientSecret="{SECRET}";\n""")
    allowed = f"-Dorg.apache.kafka.sasl.oauthbearer.allowed.urls={keycloak.token_url}"
    program = [Path(__file__).with_name("Echo.java"), "java.properties", topic, "end"]
    return int(cluster.run("java", "-XX:TieredStopAtLevel=1", allowed, "-cp", jars / "*", *program))


def rounds(cluster):
    for number in range(10_000):
        if (cluster.folder / "end").exists():
            return
        yield number
        time.sleep(0.1)


def librdkafka(cluster, keycloak, topic):
    settings = {
        "bootstrap.servers": f"127.0.0.1:{cluster.nodes()[0]['kafka_port']}",
        "security.protocol": "SASL_SSL",
        "ssl.ca.location": str(cluster.authority),
        "sasl.mechanism": "OAUTHBEARER",
        "sasl.oauthbearer.method": "oidc",
        "sasl.oauthbearer.token.endpoint.url": keycloak.token_url,
        "sasl.oauthbearer.client.id": "billing",
        "sasl.oauthbearer.client.secret": SECRET,
    }
    producer = Producer(settings | {"enable.idempotence": True})
    consumer = Consumer(settings | {"group.id": topic, "auto.offset.reset": "earliest"})
    consumer.subscribe([topic])
    for number in rounds(cluster):
        producer.produce(topic, str(number))
        assert producer.flush(60) == 0 and consumer.poll(60).value() == str(number).encode()
    consumer.close()
    return number + 1


def python(cluster, keycloak, topic):
    token = quipu.client_credentials(keycloak.token_url, "billing", SECRET)
    with quipu.Client(cluster.urls, token=token, ssl=cluster.ssl) as client:
        return len([client.append(topic, quipu.NewEvent("counted")) for _ in rounds(cluster)])


def python_asyncio(cluster, keycloak, topic):
    async def append():
        async with quipu.aio.Client(cluster.urls, token=keycloak.token, ssl=cluster.ssl) as client:
            return [await client.append(topic, quipu.NewEvent("counted")) for _ in rounds(cluster)]

    return len(asyncio.run(append()))


def typescript(cluster, keycloak, topic):
    client = ROOT / "client/typescript/dist/src/index.js"
    arguments = [client, ",".join(cluster.urls), keycloak.token_url, SECRET, topic]
    node = ["env", f"NODE_EXTRA_CA_CERTS={cluster.authority}", "node", "--input-type=module"]
    return int(cluster.run(*node, "--eval", TYPESCRIPT, *arguments))


def test_clients_go_on_through_new_tokens_a_new_key_and_a_stopped_issuer(cluster, keycloak):
    jars = cached("kafka-clients-4.4.0", lambda folder: from_maven(folder, *JARS))
    clients = {it.__name__: it for it in [librdkafka, python, python_asyncio, typescript]}
    clients["java"] = partial(java, jars)
    topics = {name: cluster.topic(1) for name in clients}

    def stored():
        ends = {name: cluster.call("GET", f"topics/{it}/partitions") for name, it in topics.items()}
        return {name: end["partitions"][0]["end_offset"] for name, end in ends.items()}

    def all_go_on():
        before, deadline = stored(), time.monotonic() + 90
        while stalled := [name for name, end in stored().items() if end == before[name]]:
            # A client that has ended shows its error here.
            assert [run.result() for run in runs if run.done()] == []
            assert time.monotonic() < deadline, (
                f"{stalled}: {cluster.quipu('read', '_audit')[-3000:]}"
            )
            time.sleep(0.2)

    with ThreadPoolExecutor(len(clients)) as threads:
        runs = [threads.submit(it, cluster, keycloak, topics[name]) for name, it in clients.items()]
        try:
            all_go_on()
            old_key = header_of(keycloak.token())["kid"]
            keycloak.rotate_key("second")
            assert header_of(keycloak.token())["kid"] != old_key
            time.sleep(TOKEN_SECONDS + LEEWAY_SECONDS)
            all_go_on()
            with keycloak.stopped():
                all_go_on()
                time.sleep(TOKEN_SECONDS / 2)
            time.sleep(TOKEN_SECONDS + LEEWAY_SECONDS)
            all_go_on()
        finally:
            (cluster.folder / "end").touch()
    assert stored() == dict(zip(topics, (run.result() for run in runs), strict=True))


def test_a_node_starts_and_knows_its_users_while_the_issuer_is_stopped(cluster, keycloak):
    keycloak.add_service("lasting", attributes={"access.token.lifespan": "600"})
    token = keycloak.token("lasting")
    user = whoami(cluster, token)["user"]
    with keycloak.stopped():
        with cluster.killed(0):
            pass
        assert whoami(cluster, token)["user"] == user
        until(lambda: "keys of the issuer acme" in str(cluster.send("GET", "health").json()))
    until(lambda: "issuer" not in str(cluster.send("GET", "health").json()))


def test_a_person_signs_in_from_a_terminal_and_stays_signed_in(cluster, keycloak, page):
    nodes = f"127.0.0.1:{cluster.nodes()[0]['listen_port']}"
    command = [BIN / "quipu", "login", "work", "--issuer", keycloak.url, "--nodes", nodes]
    options = {"env": cluster.env, "text": True, "stdout": subprocess.PIPE}
    command += ["--tls-authority", cluster.authority]
    with subprocess.Popen(command, stderr=subprocess.PIPE, **options) as login:
        page.goto(re.search(r"http\S+", login.stderr.readline())[0])
        sign_in(page, "bob")
        page.get_by_role("button", name="Yes").click()
        assert "signed in" in "".join(login.communicate(timeout=60))

    def topics(_):
        return [topic["topic"] for topic in cluster.lines("--context", "work", "topic", "ls")]

    command = [BIN / "quipu", "--context=work", "consume", "tickets", "--group", "support"]
    with subprocess.Popen(command, **options) as consumer, ThreadPoolExecutor(4) as threads:
        try:
            deadline = time.monotonic() + TOKEN_SECONDS + LEEWAY_SECONDS + 5
            for number in count():
                # Keycloak takes each refresh token only once.
                assert list(threads.map(topics, range(4))) == [["tickets"]] * 4
                cluster.quipu("append", "tickets", input=f"ticket-{number}\n")
                assert f"ticket-{number}" in consumer.stdout.readline()
                if time.monotonic() > deadline:
                    break
                time.sleep(2)
        finally:
            consumer.kill()
    cluster.quipu("context", "rm", "work")
    assert list((cluster.folder / "quipu/contexts").iterdir()) == []
    [client] = keycloak.admin("GET", "/acme/clients?clientId=quipu")
    assert keycloak.admin("GET", f"/acme/clients/{client['id']}/session-count") == {"count": 0}


def test_a_person_sees_only_the_topics_of_his_group_until_he_logs_out(cluster, page):
    page.goto(f"{cluster.urls[0]}/?state=forged&code=stolen#/topics")
    expect(page.get_by_role("alert")).to_contain_text("not begun in this tab")
    review(page, "sign-in")
    open_console(cluster, page, "bob", "topics")
    expect(page.locator("tbody td:first-child")).to_have_text(["tickets"])
    review(page, "signed-in")
    page.wait_for_timeout((TOKEN_SECONDS + LEEWAY_SECONDS) * 1000)
    cluster.quipu("append", "tickets", input="after the first token\n")
    link(page, "tickets")
    expect(page.get_by_text("after the first token")).to_be_visible()
    tasks.press(page, "Log out acme:bob")
    tasks.press(page, "Sign in with acme")
    expect(page.get_by_label("Username")).to_be_visible()


@pytest.mark.parametrize(
    "task",
    [
        tasks.test_a_topic_is_created_changed_and_given_partitions,
        tasks.test_events_of_several_topics_are_found_by_time_copied_and_exported,
        tasks.test_one_partition_of_a_group_is_reset,
        tasks.test_an_erased_key_shows_only_its_later_events,
        tasks.test_long_names_long_errors_and_a_deep_trace_stay_in_sight,
        tasks.test_a_rule_shows_its_definition_deadlines_and_circuit,
    ],
)
def test_a_person_does_the_tasks_of_a_day(cluster, page, task):
    open_console(cluster, page, "ann")
    task(cluster, page)


def test_a_person_manages_permissions_and_the_audit_names_her(cluster, page):
    open_console(cluster, page, "ann", "access")
    page.get_by_label("User", exact=True).fill("group:acme:/payroll")
    tasks.enter(page, "Resources", "topic:wages")
    expect(tasks.row(page, "group:acme:/payroll")).to_contain_text("topic:wages")
    link(page, "Audit")
    expect(tasks.row(page, "group:acme:/payroll")).to_contain_text("user:acme:ann")
    link(page, "Cluster")
    expect(page.get_by_role("heading", name="Backup")).to_be_visible()


def test_a_service_account_of_kubernetes_logs_in(tmp_path):
    with Kubernetes(tmp_path) as kubernetes:
        kubernetes.start()
        (tmp_path / "own.token").write_text(kubernetes.token("quipu", "node"))
        (tmp_path / "issuers.toml").write_text(f"""[k8s]
            url = "{kubernetes.url}"
            audience = "quipu"
            groups-claim = "kubernetes.io.namespace"
            authority = "{kubernetes.authority}"
            token-file = "{tmp_path}/own.token"\n""")
        issuers = str(tmp_path / "issuers.toml")
        with Cluster(tmp_path, "--secure", "-n", "1", QUIPUD_OIDC_ISSUERS=issuers) as cluster:
            topic, file = cluster.topic(1), tmp_path / "app.token"
            cluster.quipu("acl", "add", "group:k8s:shop", "producer", f"topic:{topic}")
            file.write_text(kubernetes.token("shop", "app", "quipu"))
            user = "k8s:system:serviceaccount:shop:app"
            assert whoami(cluster, file.read_text())["user"] == user
            cluster.quipu("append", topic, "--token-file", file, input="placed\n")
            with quipu.Client(cluster.urls, token=file.read_text, ssl=cluster.ssl) as client:
                client.append(topic, quipu.NewEvent("placed"))
            assert "its audience" in whoami(cluster, kubernetes.token("shop", "app"))["detail"]
