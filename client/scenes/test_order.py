"""Reads in one order by plain HTTP and by projections, where they meet the other features."""

import re
import sqlite3
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest
import quipu
import urllib3
from confluent_kafka import Producer

from cluster import ROOT, Cluster, until
from test_clients import javascript
from test_http import messages, problem

# It drops a table before the one that refers to it.
SETUP = """DROP TABLE IF EXISTS payers; DROP TABLE IF EXISTS fees;
    CREATE TABLE payers (id INTEGER PRIMARY KEY); INSERT INTO payers VALUES (1);
    CREATE TABLE fees (fee REAL, payer REFERENCES payers)"""


def append(cluster, topic, number, key="k", token=None, node=0):
    """Returns the token of the answer."""
    headers = {"Quipu-Token": token} if token else {}
    path = f"topics/{topic}/keys/{key}/events"
    response = cluster.send("POST", path, number, headers, node, type="t")
    assert response.status < 300, response.data
    return response.headers["Quipu-Token"]


def chain(cluster, topics, numbers):
    """Appends each number after the one before it, to changing topics, keys and nodes."""
    token = None
    for number in numbers:
        topic, node = topics[number % len(topics)], number % len(cluster.urls)
        token = append(cluster, topic, number, f"k{number % 7}", token, node)


def page(cluster, topics, **query):
    return cluster.call("GET", f"topics/{','.join(topics)}/events", ordered="true", **query)


def data(page):
    return [it["data"] for it in page["events"]]


def facts(page):
    names = "position", "appended_at", "version", "data"
    return [tuple(it.get(name) for name in names) for it in page["events"]]


def test_a_stream_resumes_on_another_node_and_takes_in_new_partitions(cluster):
    topics, numbers, headers = [cluster.topic(3, keys=""), cluster.topic(2)], [], {}
    path = f"topics/{','.join(topics)}/follow"
    for node in range(3):
        with closing(cluster.send("GET", path, None, headers, node, stream=True)) as response:
            cluster.quipu("topic", "partitions", topics[0], 4 + node)
            chain(cluster, topics, range(20 * node, 20 * node + 20))
            events = (it for it in messages(response) if it[0] == "message")
            for _ in range(15 if node < 2 else 30):
                _, headers["Last-Event-ID"], event = next(events)
                numbers.append(event["data"])
    assert numbers == list(range(60))


def test_a_node_never_drops_a_partition_that_a_cursor_has_read(cluster):
    topic = cluster.topic(2)
    cursor = page(cluster, [topic])["cursor"] + "_2.5"
    refused = cluster.send("GET", f"topics/{topic}/events", ordered="true", cursor=cursor)
    assert problem(refused) == (400, "INVALID_ARGUMENT")


def test_a_read_in_one_order_fetches_only_from_confirmed_leaders(tmp_path):
    with Cluster(tmp_path) as cluster:
        topic = cluster.topic(2)
        chain(cluster, [topic], range(9))
        assert data(page(cluster, [topic])) == list(range(9))
        urls = [f"http://127.0.0.1:{node['http_port']}/metrics" for node in cluster.nodes()]
        metrics = "".join(urllib3.request("GET", url).data.decode() for url in urls)
    levels = re.findall(r'quipu_fetch_requests_total\{level="(\w+)"\} [1-9]', metrics)
    assert set(levels) == {"linearizable"}


def test_a_complete_page_never_ends_within_an_atomic_append(cluster):
    topics = [cluster.topic(3), cluster.topic(3)]

    def transfer(number):
        parts = [
            {"topic": topic, "key": f"k{number}", "type": "t", "events": [amount]}
            for topic, amount in zip(topics, (-1, 1), strict=True)
        ]
        cluster.call("POST", "append", {"parts": parts}, node=number % 3)

    with ThreadPoolExecutor(4) as pool:
        transfers = pool.map(transfer, range(60))
        amounts, at, complete_count = [], {}, 0
        while len(amounts) < 120:
            read = page(cluster, topics, limit=1, wait_ms=20_000, **at)
            assert read["events"]
            amounts, at = amounts + data(read), {"cursor": read["cursor"]}
            complete_count += read["complete"]
            assert sum(amounts) == 0 or not read["complete"]
        list(transfers)
    assert read["complete"] and complete_count > 1


def test_an_open_transaction_holds_back_only_a_read_that_demands_the_order(cluster):
    topic, address = cluster.topic(2, keys=""), f"127.0.0.1:{cluster.nodes()[0]['kafka_port']}"
    producer = Producer({"bootstrap.servers": address, "transactional.id": topic})
    producer.init_transactions()
    producer.begin_transaction()
    producer.produce(topic, "1", partition=0)
    producer.flush()
    cluster.quipu("append", topic, "-p", 1, input="2")
    holds = [{"topic": topic, "partition": 0, "reason": "open transaction"}]

    held = page(cluster, [topic])
    assert (data(held), held["more"], held["held_back_by"]) == ([], True, holds)
    plain = cluster.call("GET", f"topics/{topic}/events")
    assert (data(plain), plain["ordered"]) == ([2], False)
    assert f"{topic}/0" in plain["warnings"][0]
    path = f"topics/{topic}/follow"
    with closing(cluster.send("GET", path, stream=True, ordered="true")) as response:
        stream = (it for it in messages(response) if it[0] != "cursor")
        assert next(stream)[::2] == ("held-back", {"held_back_by": holds})
        producer.commit_transaction()
        events = (event["data"] for kind, _, event in stream if kind == "message")
        assert [next(events), next(events)] == [1, 2]


def test_a_token_far_ahead_orders_appends_and_expires_nothing(tmp_path):
    with Cluster(tmp_path) as own:
        topics = [own.topic(3, **{"retention.ms": "1h"}), own.topic(3)]
        year = 365 * 86_400_000 << 16
        now = int(append(own, topics[0], 0), 16)
        ahead = f"{now + year:016x}"
        append(own, topics[1], 1, token=ahead)
        own.quipu("cluster", "down")
        own.quipu("cluster", "up")
        append(own, topics[1], 2)
        events = until(lambda: page(own, topics)["events"][2:] and page(own, topics))["events"]
        assert [it["data"] for it in events] == [0, 1, 2]
        assert events[1]["position"][:16] > ahead
        assert events[2]["appended_at"] < str(int(events[0]["appended_at"][:4]) + 1) + "-01-02"
        for token in f"{now + 200 * year:016x}", "yesterday":
            refused = own.send("POST", f"topics/{topics[0]}/events", 3, {"Quipu-Token": token})
            assert problem(refused) == (400, "INVALID_ARGUMENT")


def test_compaction_the_tier_and_a_restore_change_no_position(tmp_path):
    with Cluster(tmp_path, "-n", 1) as own:
        own.quipu("backup", "enable", tmp_path / "store")
        topics = [own.topic(2), own.topic(2)]
        chain(own, topics, range(28))
        before, middle = facts(page(own, topics)), page(own, topics, limit=14)["cursor"]
        tier = "remote.storage.enable=true", "local.retention.ms=1", "segment.ms=1"
        own.quipu("topic", "set", topics[0], *tier)
        own.quipu("erase", topics[1], "--key", "k1", "--now", "--yes")
        kept = [it for it in before if it[3] not in (1, 15)]
        assert facts(page(own, topics)) == kept
        until(lambda: any(it["remote_bytes"] for it in own.lines("backup", "status")[0]["topics"]))
        assert facts(page(own, topics)) == kept

        moment = own.quipu("backup", "now").split()[-1]
        for topic in topics:
            own.quipu("topic", "rm", topic, "--yes")
            own.quipu("restore", "--topic", topic, "--at", moment)
        assert facts(page(own, topics)) == kept
        assert facts(page(own, topics, cursor=middle)) == kept[13:]
        assert facts(page(own, topics[::-1], cursor=middle)) == kept[13:]
        assert facts(page(own, topics, from_=before[13][0])) == kept[13:]

        own.quipu("topic", "rm", topics[1], "--yes")
        own.topic(2, topics[1])
        gone = own.send("GET", f"topics/{','.join(topics)}/events", cursor=middle)
        assert problem(gone) == (410, "OFFSET_OUT_OF_RANGE")


def test_a_python_projection_notices_what_its_filter_and_foreign_keys_would_hide(cluster, tmp_path):
    client, topic = quipu.Client(cluster.urls), cluster.topic(1)
    client.append(topic, [quipu.NewEvent("t", {"fee": fee}) for fee in (1, "2.50")], key="k")

    def connect():
        db = sqlite3.connect(tmp_path / "model.db")
        db.execute("PRAGMA foreign_keys = ON")
        return db

    def handle(db, event):
        db.execute("INSERT INTO fees VALUES (?, 1)", [float(event.data["fee"])])

    def projection(where, setup=SETUP):
        return quipu.Projection(
            client, "p", topic, handle, connect=connect, setup=setup, where=where
        )

    with pytest.warns(quipu.QuipuWarning, match="leaves out events"):
        projection("data.fee > 0").catch_up()
    with pytest.raises(RuntimeError, match="had another filter"):
        projection("double(data.fee) > 0").catch_up()
    projection("double(data.fee) > 0").rebuild()
    projection("double(data.fee) > 0").wait()
    assert connect().execute("SELECT sum(fee) FROM fees").fetchall() == [(3.5,)]
    with pytest.raises(ValueError, match="run it in connect"):
        projection(None, "pragma foreign_keys=on")


def test_a_typescript_projection_notices_the_same(cluster, tmp_path):
    client, topic = quipu.Client(cluster.urls), cluster.topic(1)
    client.append(topic, [quipu.NewEvent("t", {"fee": fee}) for fee in (1, "2.50")], key="k")
    script = f"""import {{ createRequire }} from "node:module";
        const Database = createRequire("{ROOT}/client/typescript/")("libsql");
        const seen = [], connect = () => new Database("{tmp_path}/model.db");
        const own = new quipu.Client(undefined, {{ onWarning: (text) => seen.push(text) }});
        const handle = (db, it) => db.prepare("INSERT INTO fees VALUES (?, 1)").run(+it.data.fee);
        const projection = (where) =>
          new quipu.Projection(own, "p", "{topic}", handle, {{ connect, where, setup: `{SETUP}` }});
        await projection("data.fee > 0").catchUp();
        await projection("double(data.fee) > 0").catchUp().catch((it) => seen.push(it.message));
        await projection("double(data.fee) > 0").rebuild();
        await projection("double(data.fee) > 0").wait();
        seen.push(connect().prepare("SELECT sum(fee) AS sum FROM fees").get().sum);
        console.log(JSON.stringify(seen));"""
    warning, error, total = javascript(cluster, script)
    assert "leaves out events" in warning and "had another filter" in error and total == 3.5


def test_below_its_feature_level_the_order_is_refused_and_not_pretended(tmp_path):
    with Cluster(tmp_path, "-n", 1, QUIPU_ACT_AS="0.4") as own:
        topic = own.topic(2)
        chain(own, [topic], range(4))
        plain = own.call("GET", f"topics/{topic}/events")
        assert (sorted(data(plain)), plain["ordered"]) == ([0, 1, 2, 3], False)
        ordered = own.send("GET", f"topics/{topic}/events", ordered="true")
        accept = own.send("PATCH", f"topics/{topic}", {"settings": {"accept": "true"}})
        for refused in ordered, accept:
            assert refused.json()["code"] == "NOT_SUPPORTED"
            assert "level 11" in refused.json()["detail"]

        own.quipu("cluster", "down")
        del own.env["QUIPU_ACT_AS"]
        own.quipu("cluster", "up")
        until(lambda: "every node supports level" in own.quipu("cluster", "features"))
        own.quipu("upgrade", "finalize")
        chain(own, [topic], range(4, 8))
        numbers = data(page(own, [topic]))
        assert (sorted(numbers[:4]), numbers[4:]) == ([0, 1, 2, 3], [4, 5, 6, 7])
