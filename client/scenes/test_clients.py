"""What the clients in Python, TypeScript and Java must all do, against real nodes."""

import asyncio
import inspect
import json
import multiprocessing
import threading
import warnings
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, nullcontext, suppress
from datetime import UTC, datetime
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest
import quipu
import quipu.aio
from quipu import NewEvent, Part

from cluster import AIRCRAFT, FLIGHT, LATE, ROOT, Cluster, until
from drivers import Blocking


def data(events):
    return [event["data"] for event in events]


def numbers(count):
    return [NewEvent("counted", number) for number in range(count)]


@contextmanager
def losing_answers(cluster):
    """Yields the URL of a proxy that passes each POST to a node, and drops the response."""

    class Proxy(BaseHTTPRequestHandler):
        def do_POST(self):
            body = self.rfile.read(int(self.headers["Content-Length"]))
            cluster.http.urlopen(
                "POST", cluster.urls[0] + self.path, body=body, headers=dict(self.headers)
            )

    with ThreadingHTTPServer(("127.0.0.1", 0), Proxy) as proxy:
        threading.Thread(target=proxy.serve_forever, args=[0.01], daemon=True).start()
        yield f"http://127.0.0.1:{proxy.server_port}"
        proxy.shutdown()


def javascript(cluster, text):
    """Runs a module with `quipu` and a `client`, and returns the JSON that it prints."""
    index = (ROOT / "client/typescript/dist/src/index.js").as_uri()
    start = f'import * as quipu from "{index}"; const client = new quipu.Client();'
    return json.loads(cluster.run("node", "--input-type=module", "-e", start + text))


def committed(cluster, group):
    return [it["offset"] for it in cluster.call("GET", f"groups/{group}/offsets")["offsets"]]


def test_the_flights_give_what_the_command_line_gives(cluster, flights, connect):
    client, topic = connect(), cluster.topic(6, events="indexed", ids="unique")
    client.append(topic, [json.loads(line) for line in flights.splitlines()])

    late = cluster.lines("read", "flights", "--where", LATE, form="cloudevents")
    assert len(late) > 1
    assert {it["id"]: it["data"] for it in client.read(topic, where=LATE)} == {
        it["id"]: it["data"] for it in late
    }
    traced = [
        (it["id"], it["partition"], it["offset"]) for it in client.trace(FLIGHT, topics=[topic])
    ]
    expected = cluster.lines("trace", FLIGHT, "--topic", "flights")
    assert traced == [(it["id"], it["partition"], it["offset"]) for it in expected]
    assert data(client.get(FLIGHT, topics=[topic])) == data(
        cluster.lines("get", FLIGHT, "--topic", "flights", form="cloudevents")
    )
    [state] = cluster.lines("state", "flights", "--key", AIRCRAFT, "--at", "2013-01-04")
    assert (
        client.state(topic, AIRCRAFT, at=datetime(2013, 1, 4, tzinfo=UTC)) | {"key": AIRCRAFT}
        == state
    )
    cluster.call("DELETE", f"topics/{topic}")


def test_errors_have_types(cluster, connect):
    client, topic = connect(), cluster.topic()
    assert client.append(topic, numbers(2), key="k", expected_version=0)["version"] == 2
    with pytest.raises(quipu.ConflictError) as conflict:
        client.append(topic, NewEvent("late"), key="k", expected_version=0)
    assert (conflict.value.version, conflict.value.may_have_happened) == (2, False)
    assert client.load(topic, "other") == {"events": [], "version": 0}
    with pytest.raises(quipu.NotFoundError):
        client.state(topic, "other")
    with pytest.raises(quipu.NotFoundError, match="UNKNOWN_TOPIC"):
        client.read("nowhere")
    with pytest.raises(quipu.QuipuError, match="INVALID_ARGUMENT"):
        client.read(topic, where="type ==")
    with pytest.warns(quipu.QuipuWarning, match="never applied"):
        client.state(topic, "k", fold="n = state.missing")
    client.append(topic, NewEvent("t", {"amount": 1}))
    with pytest.warns(quipu.QuipuWarning, match="lack a field"):
        assert client.read(topic, where="data.amuont > 0") == []


def test_an_unusual_event_does_not_block_its_page(cluster):
    topic, deep = cluster.topic(1), '{"a":' * 2000 + "1" + "}" * 2000
    cluster.call("POST", f"topics/{topic}/events", f"{deep} {'9' * 5000} 1".encode())
    events = list(quipu.Client(cluster.urls).read(topic))
    assert [event.data for event in events] == [deep, 10**5000 - 1, 1]
    assert "levels" in events[0].error


def test_keys_and_data_come_back_as_they_were(cluster, connect):
    client, topic = connect(), cluster.topic()
    keys = ["", ".", "..", "-", "a/b", "a%2Fb", "a+b c?#&", "grüß 🙂", "a\\b\n", b"\xff\x00"]
    values = [
        2**64 - 1,
        {"n": -(2**63), "__proto__": 1},
        '"9007199254740993',
        0.1,
        None,
        b"\xff",
        b"1",
    ]
    for key in keys:
        client.append(topic, [NewEvent("t", it) for it in values], key=key, expected_version=0)
        events = client.load(topic, key)["events"]
        assert data(events) == values
        assert {event["key"] for event in events} == {key}


def test_reads_and_loads_go_on_over_pages(cluster, connect):
    client, topic = connect(), cluster.topic()
    client.append(topic, numbers(2500), key="k")
    assert data(client.read(topic)) == list(range(2500))
    loaded = client.load(topic, "k", after=100)["events"]
    assert [(it["data"], it["version"]) for it in loaded] == [(n, n + 1) for n in range(100, 2500)]


def test_an_effect_is_traced_to_its_cause_in_another_topic(cluster, connect):
    client, topics = connect(), [cluster.topic(1, events="indexed") for _ in range(2)]
    time = datetime(2020, 1, 2, 3, 4, 5, 678901, UTC)
    client.append(topics[0], NewEvent("asked", time=time, extensions={"tenant": "a"}))
    [cause] = client.read(topics[0])
    assert (cause["time"], cause["headers"]["ce_tenant"]) == (time, "a")
    [effect] = client.append(topics[1], NewEvent("done", caused_by=quipu.Event(**cause)))["events"]
    trace = [(it["type"], it["causation_id"]) for it in client.trace(effect["id"])]
    assert trace == [("asked", None), ("done", cause["id"])]


@pytest.mark.parametrize("ids", [None, "unique"])
def test_an_append_whose_answer_is_lost_is_stored_once(cluster, connect, ids):
    topic = cluster.topic(ids=ids)
    with losing_answers(cluster) as proxy:
        urls = [proxy, cluster.urls[1]]
        assert connect(urls).append(topic, numbers(2), key="k", expected_version=0)["version"] == 2
        assert all(it["duplicate"] for it in connect(urls).append(topic, numbers(5))["events"])
        with pytest.raises(quipu.UnavailableError) as unknown:
            connect([proxy], timeout=1).append(topic, NewEvent("t", 9))
    assert unknown.value.may_have_happened
    assert sorted(data(connect().read(topic))) == [0, 0, 1, 1, 2, 3, 4, 9]


def test_an_atomic_append_is_stored_once_or_leaves_nothing_to_see(cluster, connect):
    accounts, journal = cluster.topic(events="indexed"), cluster.topic(1, ids="unique")

    def transfer(name, limits_version):
        return [
            Part(accounts, NewEvent("t", {name: 1}, id=accounts + name), key="ada"),
            Part(journal, NewEvent("t", name, id="once"), key=b"\xff", expected_version=0),
            Part(accounts, key="limits", expected_version=limits_version),
        ]

    client = connect()
    with pytest.raises(quipu.ConflictError) as conflict:
        client.append_atomic(transfer("refused", 1))
    assert (conflict.value.key, conflict.value.version) == ("limits", 0)
    assert cluster.call("GET", f"topics/{journal}/keys")["keys"] == []
    with losing_answers(cluster) as proxy:
        parts = connect([proxy, cluster.urls[1]]).append_atomic(transfer("done", 0))
    assert [part["version"] for part in parts] == [None, 1, 0]
    assert client.state(accounts, "ada") == {"state": {"done": 1}, "version": 1}
    assert data(client.read(journal)) == data(client.read(journal, where="true")) == ["done"]
    assert len(client.get(accounts + "done", topics=[accounts])) == 1
    assert cluster.send("GET", "events", id=accounts + "refused", topics=accounts).status == 404


def test_a_repeat_by_ids_succeeds_although_an_expected_key_has_changed(cluster):
    guards, events, client = (
        cluster.topic(1),
        cluster.topic(1, ids="unique"),
        Blocking(cluster.urls),
    )
    parts = [Part(events, NewEvent("t", id="1")), Part(guards, key="k", expected_version=0)]
    client.append_atomic(parts)
    client.append(guards, NewEvent("t"), key="k")
    assert client.append_atomic(parts)[0]["events"][0]["duplicate"]


def test_an_event_is_committed_with_its_results(cluster, connect):
    source, copies, client = cluster.topic(1), cluster.topic(1), connect()
    client.append_atomic([Part(source, numbers(5))])
    for count in [2, 3]:
        client.copy(source, copies, count, group=source)
    commit = {"offsets": [{"topic": source, "partition": 0, "offset": 5}]}
    repeat = {"parts": [{"topic": copies, "events": [4]}], "group": source, "commit": commit}
    assert cluster.send("POST", "append", repeat).json()["code"] == "OFFSET_REGRESSION"
    commit["offsets"][0]["offset"] = 60
    for path, body in [("append", repeat), (f"groups/{source}/commit", commit)]:
        problem = cluster.send("POST", path, body).json()
        assert problem["code"] == "OFFSET_BEYOND_END"
        assert problem["code"] not in problem["detail"]
    assert data(client.read(copies)) == [0, 1, 2, 3, 4]


def test_nobody_notices_that_the_node_of_all_clients_is_killed(cluster, connect):
    topic, writers, each = cluster.topic(1), 4, 25
    leader = (
        until(lambda: cluster.call("GET", f"topics/{topic}/partitions")["partitions"][0]["leader"])
        - 1
    )
    urls = cluster.urls[leader:] + cluster.urls[:leader]
    expected = list(range(1, writers * each + 2))

    def write(client):
        return [client.increment(topic, "k") for _ in range(each)]

    threads = ThreadPoolExecutor(writers + 2)
    followed = threads.submit(connect(urls).follow, topic, len(expected))
    consumed = threads.submit(connect(urls).consume, topic, len(expected), "stop", group=topic)
    written = [threads.submit(write, connect(urls)) for _ in range(writers)]
    until(lambda: cluster.call("GET", f"topics/{topic}/keys/k/events")["version"] > 5)
    with cluster.killed(leader):
        versions = [version for writer in written for version in writer.result(60)]
        assert sorted([*versions, connect(urls).increment(topic, "k")]) == expected
        assert data(followed.result(60)) == data(consumed.result(60)) == expected


def test_a_group_goes_on_after_the_last_event_that_was_handled(cluster, connect):
    client, topic = connect(), cluster.topic()
    client.append(topic, numbers(20), key="k")
    options = {"group": topic, "where": "data % 2 == 0"}
    assert data(client.consume(topic, 2, "stop", **options)) == [0, 2]
    assert data(client.consume(topic, 2, "fail", **options)) == [4, 6]
    assert data(client.consume(topic, 7, "stop", **options)) == list(range(6, 20, 2))
    group = cluster.call("GET", f"groups/{topic}")
    assert (group["members"], [it["lag"] for it in group["partitions"]]) == ([], [0, 0, 0])


def test_a_page_may_take_longer_than_the_session(cluster, connect):
    client, topic = connect(), cluster.topic(1)
    client.append(topic, numbers(16))
    assert data(client.consume(topic, 15, "dawdle", group=topic, session_timeout=3)) == list(
        range(15)
    )
    assert data(client.consume(topic, 1, "stop", group=topic)) == [15]


@pytest.mark.filterwarnings("ignore::quipu.QuipuWarning")
@pytest.mark.parametrize("after_failure", ["wait", "continue"])
def test_a_poisoned_key_stops_only_itself_until_it_is_retried(cluster, connect, after_failure):
    client, topic = connect(), cluster.topic(1)
    # 100 keys with 10 events each, which one handler at a time would need 50 s for.
    client.append(
        topic, [NewEvent("t", number, subject=f"k{number % 100}") for number in range(1000)]
    )
    options = {"group": topic, "at_once": 50, "attempts": 2, "backoff": 0.01}
    options["after_failure"] = after_failure
    waiting = list(range(107, 1000, 100)) if after_failure == "wait" else []
    handled = data(client.process(topic, 999 - len(waiting), [7], **options))
    assert sorted(handled) == sorted(set(range(1000)) - {7, *waiting})
    assert sorted(handled, key=lambda it: it % 100) == sorted(
        handled, key=lambda it: (it % 100, it)
    )
    assert [it["lag"] for it in cluster.call("GET", f"groups/{topic}")["partitions"]] == [0]

    failed, *behind = cluster.lines("dead-letters", "ls", topic)
    assert (failed["origin"], failed["attempts"]) == (f"{topic}/0:7", 2)
    message, innermost, *_ = failed["error"].splitlines()
    assert message.endswith("poison 7") and failed["record"]["key"] == "k7"
    assert innermost.startswith("    at ") and "driver" in innermost.lower()
    assert [(it["status"], int(it["record"]["value"])) for it in behind] == [
        ("waiting", number) for number in waiting
    ]
    cluster.quipu("dead-letters", "retry", topic, "--all")
    assert data(client.process(topic, 1 + len(waiting), [], **options)) == [7, *waiting]
    assert cluster.lines("dead-letters", "ls", topic) == []


def test_a_dead_letter_of_a_command_reaches_a_handler_as_the_same_event(cluster, connect):
    client, topic = connect(), cluster.topic(1)
    structured = '{"specversion":"1.0","id":"s1","source":"/s","type":"t","data":{"v":1}}'
    cluster.quipu("append", topic, input=f'{structured}\n"quoted"\nplain text\n')
    cluster.quipu("consume", topic, "-g", topic, "-q", "--idle-exit", "3s", "--exec", "exit 65")
    cluster.quipu("dead-letters", "retry", topic, "--all")
    retried = client.process(topic, 3, [], group=topic, at_once=1)
    live = client.process(topic, 3, [], group=f"{topic}-live", at_once=1)
    # A letter has no place in the order.
    live = [it | {"position": None, "appended_at": None, "version": None} for it in live]
    assert sorted(retried, key=lambda it: it["offset"]) == live


@pytest.mark.filterwarnings("ignore::quipu.QuipuWarning")
def test_a_dead_letter_of_a_deleted_topic_stands_for_no_new_event(cluster, connect):
    client, topic = connect(), cluster.topic(1)
    options = {"group": topic, "attempts": 1, "at_once": 1}

    def append(**keys):
        for key, numbers in keys.items():
            client.append(topic, [NewEvent("t", number, subject=key) for number in numbers])

    append(a=[1], b=[2], c=[3])
    assert data(client.process(topic, 1, [1, 2], **options)) == [3]
    cluster.quipu("topic", "rm", topic, "--yes")
    cluster.topic(1, topic)
    append(a=[11], b=[12])
    append(a=[13])
    assert data(client.process(topic, 2, [12], **options)) == [11, 13]

    origins = {f"{topic}/0:0", f"{topic}/0:1", f"{topic}/0:1@{client.describe_topic(topic)['id']}"}
    assert {it["origin"] for it in cluster.lines("dead-letters", "ls", topic)} == origins
    cluster.quipu("dead-letters", "retry", topic, "--all")
    assert sorted(data(client.process(topic, 3, [], **options))) == [1, 2, 12]
    assert cluster.lines("dead-letters", "ls", topic) == []


@pytest.mark.filterwarnings("ignore::quipu.QuipuWarning")
def test_letters_and_cursors_hold_for_the_events_that_a_restore_keeps(connect, tmp_path):
    with Cluster(tmp_path, "-n", 1) as own:
        own.quipu("backup", "enable", tmp_path / "store")
        client, topic = connect(own.urls), own.topic(1)
        options = {"group": topic, "attempts": 1, "at_once": 1}
        client.append(topic, NewEvent("t", 1, subject="a"))
        kept, moment = client.page(topic)["cursor"], own.quipu("backup", "now").split()[-1]
        client.append(topic, [NewEvent("t", 2, subject="b"), NewEvent("t", 3, subject="c")])
        lost = client.page(topic)["cursor"]
        assert data(client.process(topic, 1, [1, 2], **options)) == [3]
        old = client.describe_topic(topic)["id"]
        own.quipu("topic", "rm", topic, "--yes")
        own.quipu("restore", "--topic", topic, "--at", moment)
        assert [it["id"] for it in client.describe_topic(topic)["ancestors"]] == [old]

        client.append(topic, [NewEvent("t", 12, subject="b"), NewEvent("t", 13, subject="c")])
        assert data(client.read(topic, cursor=kept)) == [12, 13]
        with pytest.raises(quipu.QuipuError, match="offsets 1 to 2 of partition 0"):
            client.page(topic, cursor=lost)
        assert sorted(data(client.process(topic, 3, [], **options))) == [1, 12, 13]
        assert [it["origin"] for it in own.lines("dead-letters", "ls", topic)] == [f"{topic}/0:1"]


@pytest.mark.filterwarnings("ignore::quipu.QuipuWarning")
def test_a_letter_without_a_topic_id_stands_only_for_an_equal_event(cluster, connect):
    client, topic = connect(), cluster.topic(1)
    client.append(topic, [NewEvent("t", number, subject=f"k{number}") for number in range(3)])
    same, other, _ = cluster.call("GET", f"topics/{topic}/events")["events"]
    cluster.topic(1, f"{topic}.dead-letters")
    for event in same, other | {"data": "bad"}:
        letter = {"status": "failed", "attempts": 1, "error": "", "event": event}
        origin = f"{topic}/0:{event['offset']}"
        client.append(f"{topic}.dead-letters", NewEvent("letter", letter, subject=origin))
    assert sorted(data(client.process(topic, 3, [], group=topic))) == [0, 1, 2]
    assert [it["origin"] for it in cluster.lines("dead-letters", "ls", topic)] == [f"{topic}/0:1"]


def test_a_topic_of_dead_letters_with_several_partitions_is_refused(cluster, connect):
    topic = cluster.topic(1)
    cluster.quipu("topic", "create", f"{topic}.dead-letters", "-p", "2")
    with pytest.raises(quipu.QuipuError, match="must have one partition"):
        connect().process(topic, 1, [], group=topic)


def test_handlers_share_a_topic_and_hand_partitions_over(cluster, connect):
    topic = cluster.topic(4)
    clients = [connect(), connect()]
    clients[0].append(topic, [NewEvent("t", number, subject=f"k{number}") for number in range(400)])
    with ThreadPoolExecutor() as threads:
        first = threads.submit(clients[0].process, topic, 250, [], group=topic, at_once=1)
        until(lambda: cluster.send("GET", f"groups/{topic}").json().get("members"))
        second = data(clients[1].process(topic, 30, [], group=topic, at_once=1))
        assert not first.done()
        handled = data(first.result()) + second
    lag = sum(it["lag"] for it in cluster.call("GET", f"groups/{topic}")["partitions"])
    assert len(set(handled)) == len(handled) == 400 - lag


def test_the_next_handler_in_any_language_skips_what_was_handled_out_of_order(cluster, connect):
    client, topic = connect(), cluster.topic(1)
    keys = ["a", "b", "a", None, None, "b", "c", "c"]
    client.append(topic, [NewEvent("t", number, subject=key) for number, key in enumerate(keys)])
    stuck, finished, rest = [0, 3, 7], [1, 4, 5, 6], [0, 2, 3, 7]
    options = {"group": topic, "attempts": 999}

    def command(text):
        flags = ["-g", topic, "-q", "--attempts", 999, "--backoff", "1m", "--idle-exit", "4s"]
        return sorted(map(int, cluster.quipu("consume", topic, *flags, "--exec", text).split()))

    assert sorted(data(client.process(topic, 4, stuck, **options))) == finished
    assert committed(cluster, topic) == [0]
    assert command("cat") == rest
    cluster.quipu("group", "seek", topic, "--topic", topic, "--to", "earliest")
    assert command("grep '^[^037]'") == finished
    assert sorted(data(client.process(topic, 4, [], **options))) == rest
    assert committed(cluster, topic) == [8]


def test_handled_events_are_skipped_only_while_the_commit_describes_the_topic(cluster, connect):
    client, topic = connect(), cluster.topic(1)
    client.append(topic, [NewEvent("t", number, subject=key) for number, key in enumerate("abcab")])
    topic_id = client.describe_topic(topic)["id"]

    def handled(group, metadata, count):
        offset = {"topic": topic, "partition": 0, "offset": 0, "metadata": f"by-key/1 {metadata}"}
        cluster.call("POST", f"groups/{topic}-{group}/commit", {"offsets": [offset]})
        return sorted(data(client.process(topic, count, [], group=f"{topic}-{group}")))

    assert handled("same", f"{topic_id} 0,5", 2) == [0, 3]
    assert handled("restored", "another 0,5", 5) == [0, 1, 2, 3, 4]
    assert handled("moved", f"{topic_id} 1,4", 5) == [0, 1, 2, 3, 4]
    client.erase(topic, "b")
    assert handled("erased", f"{topic_id} 0,1,4", 3) == [0, 2, 3]


@pytest.mark.filterwarnings("ignore::quipu.QuipuWarning")
def test_subscriptions_outlast_an_outage(connect, tmp_path):
    with Cluster(tmp_path, "-n", 1) as own:
        topic, threads = own.topic(1), ThreadPoolExecutor()
        client = quipu.Client(own.urls)
        client.append(topic, NewEvent("t", 0))
        follower, consumer, handler = (connect(own.urls, timeout=2) for _ in range(3))
        subscriptions = [
            threads.submit(follower.follow, topic, 2),
            threads.submit(consumer.consume, topic, 2, "stop", group="consumer"),
            threads.submit(handler.process, topic, 2, [], group="handler"),
        ]
        until(lambda: committed(own, "consumer") == committed(own, "handler") == [1])
        with own.killed(0):
            with pytest.raises(quipu.UnavailableError):
                connect(own.urls, timeout=1).process(topic, 1, [], group="late")
            # Each subscription has now been without a node for longer than a poll and its timeout.
            with pytest.raises(quipu.UnavailableError):
                quipu.Client(own.urls, timeout=9).describe_topic(topic)
        client.append(topic, NewEvent("t", 1))
        assert [data(it.result(60)) for it in subscriptions] == [[0, 1]] * 3


def test_a_command_is_stored_whole_or_raises(cluster, connect):
    client, topic = connect(), cluster.topic(1, ids="unique")

    def execute(key, *ids, topic=topic):
        return client.execute(topic, key, [NewEvent("t", id=id) for id in ids])

    assert execute("a", "1", "2") == execute("a", "1", "2") == 2
    for key, ids, appended in [("a", "33", 0), ("b", "1", 0), ("a", "24", 1)]:
        with pytest.raises(quipu.DuplicateIdError, match=f"{appended} of the command") as refused:
            execute(key, *ids)
        assert refused.value.may_have_happened == bool(appended)
    assert [it["id"] for it in client.read(topic)] == ["1", "2", "4"]
    assert execute("a", "3", "3", topic=cluster.topic(1)) == 2


@pytest.mark.parametrize("decision", ["append", "nothing", "refuse"])
@pytest.mark.parametrize("is_stale", [False, True])
def test_a_decision_on_a_stale_load_does_not_count(cluster, decision, is_stale):
    """The first call of `decide` replaces the topic by one where the key has the same version."""
    client, seen = quipu.Client(cluster.urls), []
    topic, other = cluster.topic(1), cluster.topic(1)
    for name in (topic, other):
        client.append(name, NewEvent("t", 1), key="k")

    def decide(state):
        if is_stale and not seen:
            cluster.quipu("topic", "rm", topic, "--yes")
            client.append(cluster.topic(1, topic), NewEvent("t", 2), key="k")
        seen.append(state)
        if decision == "refuse":
            raise LookupError
        return [NewEvent("t", 3)] * (decision == "append")

    with pytest.raises(LookupError) if decision == "refuse" else nullcontext():
        quipu.Repository(client, topic, 0, lambda _, event: event.data).execute("k", decide)

    seen_by_javascript = javascript(
        cluster,
        f"""const [t, decision, seen] = ["{other}", "{decision}", []];
        const decide = async (state) => {{
            if ({json.dumps(is_stale)} && seen.length === 0) {{
                await fetch(`{cluster.urls[0]}/v1/topics/${{t}}`, {{ method: "DELETE" }});
                await client.createTopic(t, {{ partitions: 1, settings: {{ keys: "indexed" }} }});
                await client.append(t, {{ type: "t", data: 2 }}, {{ key: "k" }});
            }}
            seen.push(state);
            if (decision === "refuse") throw new RangeError();
            return decision === "append" ? [{{ type: "t", data: 3 }}] : [];
        }};
        await new quipu.Repository(client, t, () => 0, (_, event) => event.data)
            .execute("k", decide)
            .catch((error) => seen.push(error.name));
        console.log(JSON.stringify(seen));""",
    )
    assert seen == ([1, 2] if is_stale else [1])
    assert seen_by_javascript == seen + ["RangeError"] * (decision == "refuse")
    for name in (topic, other):
        stored = [event.data for event in client.load(name, "k").events]
        assert stored == seen[-1:] + [3] * (decision == "append")


def test_an_existing_topic_with_other_settings_is_named(cluster, connect):
    client, topic = connect(), cluster.topic(2, **{"retention.ms": "7d"})
    with warnings.catch_warnings(action="error", category=quipu.QuipuWarning):
        client.create_topic(topic)
        client.create_topic(topic, partitions=2, settings={"keys": "indexed", "retention.ms": "7d"})
    with pytest.warns(quipu.QuipuWarning, match="604800000 instead of 1d, partitions=2 instead"):
        client.create_topic(topic, partitions=3, settings={"retention.ms": "1d"})
    with pytest.warns(quipu.QuipuWarning, match=r"accept=\(not set\) instead of false"):
        client.create_topic(topic, settings={"accept": "false"})
    with warnings.catch_warnings(action="error", category=quipu.QuipuWarning):
        # These are stored under another name, have their default, or have no effect.
        same = {"max.message.bytes": "1MiB", "min.insync.replicas": "2", "proofs": "off"}
        same |= {"cleanup.policy": "delete", "ids.scope": "source", "compression.type": "lz4"}
        for _ in range(2):
            client.create_topic(f"{topic}-again", settings=same)
    with pytest.raises(quipu.QuipuError, match="TOPIC_EXISTS.*ids=any instead of unique"):
        client.create_topic(topic, settings={"ids": "unique"})


def test_javascript_refuses_unknown_options_and_results_that_never_ran(cluster):
    topic = cluster.topic(1)
    cluster.quipu("append", topic, "-K", ":", input="k:1\n")
    calls = [
        "new quipu.Client(undefined, { timeout: 3 })",
        "client.createTopic(t, { partition: 3 })",
        "client.append(t, event, { key: 'k', expected_version: 0 })",
        "client.append(t, event, 0)",
        "client.appendAtomic([{ topic: t, key: 'k', events: event, expected_version: 0 }])",
        "client.appendAtomic([{ topic: t, key: 'k', events: event, expectedVersion: null }])",
        "client.erase(t, 'k', { dryRun: true })",
        "client.page(t, { from: 'latest' })",
        "client.follow(t, { from: 'latest' }).next()",
        "client.load(t, 'k', { from: 1 })",
        "client.state(t, 'k', 1)",
        "client.get('e', { topic: t })",
        "client.consume(t, { group: t, from: 'latest', signal }, () => {})",
        "client.consume(t, { group: t, signal }, function* () {})",
        "client.process(t, { group: t, signal }, async function* () {})",
        "client.process(t, { group: t, signal })",
        "new quipu.Repository(client, t, () => 0, async () => 1).load('k')",
    ]
    tries = "".join(f"await attempt((signal) => {call});" for call in calls)
    outcomes = javascript(
        cluster,
        f"""const [t, event, outcomes] = ["{topic}", {{ type: "t" }}, []];
        const attempt = (call) => (async () => call(AbortSignal.timeout(20_000)))()
            .then(() => outcomes.push("accepted"), (error) => outcomes.push(error.name));
        {tries} console.log(JSON.stringify(outcomes));""",
    )
    assert dict(zip(calls, outcomes, strict=True)) == dict.fromkeys(calls, "TypeError")
    assert committed(cluster, topic) == [0] and cluster.lines("dead-letters", "ls", topic) == []


def test_python_refuses_results_that_never_ran(cluster):
    client, topic = quipu.Client(cluster.urls), cluster.topic(1)
    client.append(topic, NewEvent("t"), key="k")

    async def coroutine(*_):
        pass

    async def forgets_to_await(event):
        return coroutine(event)

    def generator(_):
        yield

    async def process(handle):
        async with quipu.aio.Client(cluster.urls) as client:
            await asyncio.wait_for(client.process(topic, handle, group=topic), 30)

    for refused in [
        lambda: asyncio.run(process(forgets_to_await)),
        lambda: asyncio.run(process(generator)),
        lambda: client.process(topic, lambda event: coroutine(event), group=topic),
        lambda: quipu.Repository(client, topic, 0, coroutine).load("k"),
    ]:
        with pytest.raises(TypeError, match="never run"):
            refused()
    assert committed(cluster, topic) == [0] and cluster.lines("dead-letters", "ls", topic) == []


@pytest.mark.filterwarnings("ignore::quipu.QuipuWarning")
@pytest.mark.parametrize("error", [StopIteration, asyncio.CancelledError])
def test_an_exception_that_means_something_to_asyncio_is_a_failure_like_any(cluster, error):
    client, topic, stop = quipu.Client(cluster.urls), cluster.topic(1), threading.Event()
    client.append(topic, NewEvent("t"))

    def fail(_):
        stop.set()
        raise error

    client.process(topic, fail, group=topic, attempts=1, stop=stop)
    [letter] = cluster.lines("dead-letters", "ls", topic)
    assert error.__name__ in letter["error"] and ".fail (" in letter["error"]


def test_help_shows_what_a_call_returns():
    for client in quipu.Client, quipu.aio.Client:
        assert inspect.signature(client.append).return_annotation is quipu.Appended


def test_logins_and_certificates_are_checked(secure, connect):
    topic, trusting = secure.topic(), {"urls": secure.urls, "authority": secure.authority}
    connect(**trusting, user="root", password="pässword").append(topic, NewEvent("t", 1))
    assert data(connect(**trusting, token=secure.quipu("token", "add", "root")).read(topic)) == [1]
    with pytest.raises(quipu.AccessError):
        connect(**trusting).read(topic)
    with pytest.raises(quipu.QuipuError, match="certificate") as untrusted:
        connect(secure.urls).read(topic)
    assert not isinstance(untrusted.value, quipu.UnavailableError)


def test_a_forked_python_process_does_not_repeat_the_keys_of_its_parent(cluster):
    client, topic = quipu.Client(cluster.urls), cluster.topic(1)
    client.append(topic, NewEvent("before"))
    child = multiprocessing.get_context("fork").Process(
        target=client.append, args=(topic, NewEvent("child"))
    )
    child.start()
    child.join(60)
    client.append(topic, NewEvent("parent"))
    assert [event.type for event in client.read(topic)] == ["before", "child", "parent"]


def test_an_erased_key_is_hidden_and_keeps_its_version(cluster, connect):
    client, topic = connect(), cluster.topic(1, keys="indexed")
    for key in "ada", "bob":
        client.append(topic, [NewEvent("named", key)], key=key)
    assert client.erase(topic, "ada", now=True) > 0
    client.append(topic, [NewEvent("named", "anonymous")], key="ada", expected_version=1)
    assert data(client.read(topic)) == ["bob", "anonymous"]


@pytest.mark.parametrize("is_stopping", [False, True])
def test_cancelling_process_cancels_its_handlers_and_commits_what_is_handled(cluster, is_stopping):
    topic, hangs, stop = cluster.topic(1), asyncio.Event(), asyncio.Event()

    async def handle(event):
        if event.offset == 1:
            hangs.set()
            with suppress(asyncio.CancelledError):
                await asyncio.Future()

    async def cancel():
        async with quipu.aio.Client(cluster.urls) as client:
            await client.append(topic, [NewEvent("t") for _ in range(3)], key="ada")
            process = asyncio.create_task(client.process(topic, handle, group=topic, stop=stop))
            await hangs.wait()
            if is_stopping:
                stop.set()
                await asyncio.wait([process], timeout=1)
            process.cancel()
            await asyncio.wait([process], timeout=30)
            assert process.cancelled()

    asyncio.run(cancel())
    assert committed(cluster, topic) == [1] and cluster.lines("dead-letters", "ls", topic) == []


def test_a_handler_whose_task_group_fails_gets_a_letter(cluster):
    topic, stop = cluster.topic(1), asyncio.Event()

    async def fail():
        raise ValueError("no")

    async def handle(event):
        if event.offset == 1:
            return stop.set()
        async with asyncio.TaskGroup() as group:
            group.create_task(fail())

    async def process():
        async with quipu.aio.Client(cluster.urls) as client:
            await client.append(topic, [NewEvent("t") for _ in range(2)], key="ada")
            options = {"attempts": 1, "after_failure": "continue"}
            await client.process(topic, handle, group=topic, stop=stop, **options)

    with pytest.warns(quipu.QuipuWarning, match="is a dead letter"):
        asyncio.run(asyncio.wait_for(process(), 60))
    assert committed(cluster, topic) == [2]
