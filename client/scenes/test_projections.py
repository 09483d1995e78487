"""The one order in all clients, and their projections into SQLite and a real PostgreSQL."""

import os
import shutil
import sqlite3
import subprocess
import sys
import tempfile
import threading
import uuid
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path

import psycopg
import pytest
import quipu
from quipu import NewEvent, Part

from cluster import ROOT, Cluster, run, until
from drivers import java
from issuers import free_port
from test_clients import data, numbers

PROGRAMS = {
    "blocking": [sys.executable, ROOT / "client/scenes/projector.py"],
    "asyncio": [sys.executable, ROOT / "client/scenes/projector.py"],
    "typescript": ["node", ROOT / "client/typescript/dist/test/projector.js"],
    "java": java("Projector"),
}
KINDS = [pytest.param(it, marks=[pytest.mark.java] * (it == "java")) for it in PROGRAMS]


class Postgres:
    """Listens on a socket in its folder, and on loopback, because JDBC needs a port."""

    def __init__(self, folder):
        self.folder, self.user = folder, "nobody" if os.getuid() == 0 else None
        self.port = free_port()
        shutil.chown(folder, self.user or os.getuid())
        self.run("initdb", "-NUann", "-EUTF8", "--locale=C", "data")

    def run(self, program, *arguments):
        programs = max(Path("/usr/lib/postgresql").glob("*/bin/initdb")).parent
        run(programs / program, *arguments, user=self.user, cwd=self.folder)

    def control(self, *words):
        options = f"-h 127.0.0.1 -p {self.port} -k {self.folder}"
        self.run("pg_ctl", "-Ddata", "-llog", "-o", options, *words)

    def new_database(self):
        name = f"d{uuid.uuid4().hex}"
        self.run("createdb", "-Uann", "-h", self.folder, f"-p{self.port}", name)
        return f"postgresql://127.0.0.1:{self.port}/{name}?user=ann"


def open_files(process):
    """`ls` goes on if a file is closed meanwhile."""
    command = ["ls", "-l", f"/proc/{process.pid}/fd"]
    return subprocess.run(command, capture_output=True, text=True).stdout


class Model:
    """A read model, and the processes of one client that project into it."""

    def __init__(self, cluster, kind, database, topics):
        self.cluster, self.kind, self.database, self.topics = cluster, kind, database, topics

    def start(self, *words, **options):
        command = [*PROGRAMS[self.kind], self.kind, self.database, ",".join(self.topics), *words]
        return subprocess.Popen(command, env=self.cluster.env, text=True, **options)

    @contextmanager
    def running(self):
        with self.start("run") as process:
            try:
                yield process
                assert process.poll() is None
            finally:
                process.kill()

    def failure(self, *words):
        with self.start(*words, stderr=subprocess.PIPE) as process:
            errors = process.stderr.read()
        return errors if process.returncode else None

    def do(self, *words):
        assert self.failure(*words) is None

    def wait(self, token):
        until(lambda: self.failure("wait", token) is None, 120)

    def query(self, sql):
        connect = sqlite3.connect if self.database.endswith(".db") else psycopg.connect
        with closing(connect(self.database)) as db:
            return db.execute(sql).fetchall()

    def ids(self):
        return [id for (id,) in self.query("SELECT id FROM seen ORDER BY number")]


@pytest.fixture(scope="module")
def postgres():
    with tempfile.TemporaryDirectory() as folder:
        server = Postgres(folder)
        server.control("start")
        try:
            yield server
        finally:
            server.control("-mimmediate", "stop")


@pytest.fixture(params=KINDS)
def kind(request):
    return request.param


@pytest.fixture(params=["sqlite", "postgres"])
def model(request, kind, cluster, postgres, tmp_path):
    is_postgres = request.param == "postgres"
    database = postgres.new_database() if is_postgres else str(tmp_path / "model.db")
    return Model(cluster, kind, database, [cluster.topic(3), cluster.topic(2)])


def transfer(topics, number, count=1):
    """The amounts of an atomic append add up to 0."""
    return [
        Part(topic, [NewEvent("t", amount)] * count, key=f"k{number}")
        for topic, amount in zip(topics, (-1, 1), strict=True)
    ]


def test_several_topics_come_in_the_order_of_their_appends(cluster, connect):
    topics, clients = [cluster.topic(3), cluster.topic(2)], [connect(), connect()]
    assert clients[0].token() is None
    for number in range(30):
        writer, other = clients[number % 2], clients[1 - number % 2]
        writer.append(topics[number % 3 % 2], NewEvent("t", number), key=f"k{number % 7}")
        other.observe(writer.token())
        assert other.token() == writer.token()
    client = connect()
    events = client.read(topics)
    assert data(events) == list(range(30)) == data(client.follow(topics, 30))
    assert [it["position"] for it in events] == sorted(it["position"] for it in events)
    assert events[-1]["position"][:16] <= clients[0].token()
    versions = [it["version"] for it in events if (it["topic"], it["key"]) == (topics[1], "k0")]
    assert versions == [1, 2]
    assert all(it["appended_at"] and not it["complete_at"] for it in events)
    assert data(client.read(topics, start=events[19]["position"])) == list(range(20, 30))
    page = client.page(topics[0], ordered=True)
    assert (page["ordered"], page["complete"], page["held_back_by"]) == (True, True, [])
    client.append_atomic(transfer(topics, 0))
    first, second = client.read(topics, start=events[-1]["position"])
    assert first["complete_at"] == second["complete_at"] is not None


def test_a_token_orders_appends_but_a_forged_one_does_not_break_the_client(connect, quipu_node):
    client = connect([quipu_node.url])
    client.create_topic("t")
    ahead = f"{int(client.token(), 16) + (1 << 40):016x}"
    client.observe(ahead)
    client.observe("f" * 16)
    with pytest.warns(quipu.QuipuWarning, match="ffffffffffffffff is dropped"):
        client.append("t", numbers(1))
    assert ahead < client.read("t")[0]["position"][:16] <= client.token() < "f" * 16


def test_a_read_names_the_partition_that_holds_it_back(cluster, connect):
    client, topic = connect(), f"t-{uuid.uuid4().hex[:8]}"
    cluster.call("POST", "topics", {"name": topic, "partitions": 3, "replicas": 1})
    client.append(topic, numbers(1), key="k")
    cursor = client.page(topic, ordered=True)["cursor"]
    partitions = cluster.call("GET", f"topics/{topic}/partitions")["partitions"]
    [lost] = [it["partition"] for it in partitions if it["replicas"] == [3]]
    named = rf"waits for {topic}/{lost} \(no leader\)"
    with cluster.killed(2), pytest.warns(quipu.QuipuWarning, match=named):
        page = client.page(topic, ordered=True, cursor=cursor, wait=3)
    cluster.call("DELETE", f"topics/{topic}")
    assert page["more"]
    assert page["held_back_by"] == [{"topic": topic, "partition": lost, "reason": "no leader"}]


def test_two_copies_apply_each_event_once_whatever_is_killed(cluster, postgres, model):
    client, stop = quipu.Client(cluster.urls), threading.Event()

    def write(first):
        while not stop.wait(0.02):
            client.append_atomic(*transfer(model.topics, first := first + 2))

    def count():
        [(count, total)] = model.query("SELECT count(*), coalesce(sum(amount), 0) FROM seen")
        assert total == 0, "the read model has part of an atomic append"
        return count

    def advances():
        before = count()
        until(lambda: count() > before + 10)

    # More than a page.
    client.append_atomic(*transfer(model.topics, 0, 1300))
    with ThreadPoolExecutor() as threads, model.running(), ExitStack() as stack:
        stack.callback(stop.set)
        writers = [threads.submit(write, first) for first in range(2)]
        for _ in range(2):
            with model.running():
                model.wait(client.token)
                advances()
        with model.running() as copy:
            is_postgres = not model.database.endswith(".db")
            # A copy outlasts an outage only once it has reached the cluster and its database.
            if is_postgres:
                sql = "SELECT pid FROM pg_stat_activity WHERE query ~ 'quipu_projections|^COMMIT'"
                until(lambda: len(model.query(f"{sql} AND pid <> pg_backend_pid()")) == 2)
            else:
                until(lambda: model.database in open_files(copy))
            with cluster.killed(0):
                advances()
            if is_postgres:
                postgres.control("-mimmediate", "restart")
            advances()
            stop.set()
            for writer in writers:
                writer.result()
            model.wait(client.token)
    assert model.ids() == [event.id for event in client.read(model.topics)]


def test_a_rebuild_gives_the_same_rows_beside_the_running_one_or_in_its_place(model, tmp_path):
    client = quipu.Client(model.cluster.urls)
    beside = Model(model.cluster, model.kind, str(tmp_path / "beside.db"), model.topics)
    with model.running():
        for number in range(5):
            client.append_atomic(*transfer(model.topics, number, 150))
        model.wait(client.token)
        before = model.ids()
        with model.start("rebuild") as rebuild:
            while rebuild.poll() is None:
                assert model.ids() == before
        assert rebuild.returncode == 0
        client.append_atomic(*transfer(model.topics, 9))
        model.wait(client.token)
        beside.do("catch_up")
    assert model.ids() == beside.ids() == [event.id for event in client.read(model.topics)]


def test_another_process_waits_for_just_the_events_of_its_token(model):
    client, topic = quipu.Client(model.cluster.urls), model.topics[0]
    client.append(topic, NewEvent("t", 1, id="first"))
    assert "has never run" in model.failure("wait", client.token)
    model.do("catch_up")
    client.append(topic, NewEvent("noise"))
    early = client.token
    client.append(topic, NewEvent("t", 2), key="k")
    model.do("wait", early)
    assert f"has not applied {topic}/" in model.failure("wait", client.token)
    assert model.ids() == ["first"]


@pytest.mark.parametrize("fault", ["fail", "commit"])
def test_a_faulty_handler_stops_its_projection_until_a_rebuild(model, fault):
    client, topic = quipu.Client(model.cluster.urls), model.topics[0]
    model.do("catch_up")
    client.append(topic, NewEvent("t", 1, id="good"), key="good")
    client.append(topic, NewEvent("t", fault), key="bad")
    text = f"has failed at {topic}/" if fault == "fail" else "has ended its transaction"
    assert text in model.failure("run") and text in model.failure("run")
    assert model.ids() == ([] if fault == "fail" else ["good"])
    client.erase(topic, "bad")
    model.do("rebuild")
    assert model.ids() == ["good"]


def test_a_projection_outlasts_an_outage_but_not_its_topic(kind, tmp_path):
    with Cluster(tmp_path, "-n", 1) as own:
        model = Model(own, kind, str(tmp_path / "model.db"), [own.topic(2)])
        client, [topic] = quipu.Client(own.urls), model.topics
        client.append(topic, NewEvent("t", 0, id="before"))
        with model.running():
            model.wait(client.token)
            # The projection is without a node for longer than a poll and its timeout.
            with own.killed(0), pytest.raises(quipu.UnavailableError):
                quipu.Client(own.urls, timeout=9).describe_topic(topic)
            client.append(topic, NewEvent("t", 1, id="after"))
            model.wait(client.token)
        assert model.ids() == ["before", "after"]
        own.quipu("topic", "rm", topic, "--yes")
        client.append(own.topic(2, topic), NewEvent("t", 2, id="anew"))
        assert "OFFSET_OUT_OF_RANGE" in model.failure("catch_up")
        model.do("rebuild")
        assert model.ids() == ["anew"]
