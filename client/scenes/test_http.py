"""The HTTP API without a client library. cluster/tests/cli/security has each call's permissions."""

import json
from contextlib import closing
from http.client import HTTPConnection
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from itertools import product
from threading import Thread
from urllib.parse import urlsplit

import pytest

from cluster import AIRCRAFT, FLIGHT, Cluster, until

EVENT = {"specversion": "1.0", "id": "1", "source": "/s", "type": "t", "subject": "grüß"}


def events(cluster, topic, **query):
    return cluster.call("GET", f"topics/{topic}/events", **query)["events"]


def problem(response):
    assert response.headers["Content-Type"] == "application/problem+json"
    assert response.json()["status"] == response.status
    return response.status, response.json()["code"]


def messages(response):
    """Yields the type, id and data of server-sent events."""
    assert response.status == 200, response.data
    fields = {}
    for line in response:
        name, _, value = line.decode().rstrip("\n").partition(": ")
        fields[name] = value
        if not name:
            yield fields.get("event", "message"), fields.get("id"), json.loads(fields["data"])
            fields = {}


def next_event(stream):
    return next((id, event["data"]) for kind, id, event in stream if kind == "message")


def test_the_three_modes_of_cloudevents_store_the_same_event(cluster):
    topic, event = cluster.topic(), EVENT | {"datacontenttype": "application/json", "data": [1]}
    binary = {f"ce-{name}": value for name, value in EVENT.items()} | {
        "ce-subject": "gr%C3%BC%C3%9F"
    }
    for node, (body, headers) in enumerate(
        [
            ([1], binary),
            ([1], binary | {"ce-subject": "grüß".encode("latin-1")}),
            (event, {"Content-Type": "application/cloudevents+json; charset=utf-8"}),
            ([event], {"Content-Type": "application/cloudevents-batch+json"}),
        ]
    ):
        cluster.call("POST", f"topics/{topic}/events", body, headers, node % 3)
    assert cluster.lines("read", topic, "--key", "grüß", form="cloudevents") == [event] * 4


@pytest.mark.parametrize(
    "body",
    [b'[{"n":1},{"n":2}]', b'\xef\xbb\xbf{"n":1}\r\n\r\n{\r\n "n": 2\r\n}\r\n', b'{"n":1}{"n":2}'],
)
def test_plain_json_is_read_as_people_save_it(cluster, body):
    topic = cluster.topic(1)
    cluster.call("POST", f"topics/{topic}/events", body, type="t", key_path=".n")
    read = [(it["key"], it["type"], it["data"]) for it in events(cluster, topic)]
    assert read == [("1", "t", {"n": 1}), ("2", "t", {"n": 2})]


def test_numbers_keep_their_digits(cluster):
    topic, text = cluster.topic(1), b'{"a":1.10,"b":123456789012345678901234567890}'
    cluster.call("POST", f"topics/{topic}/events", text)
    assert text in cluster.send("GET", f"topics/{topic}/events").data


def test_each_node_takes_appends_around_the_size_of_a_small_one(cluster: Cluster) -> None:
    topic, sizes = cluster.topic(1, keys=""), range(16_200, 16_400, 3)
    for node, size in product(range(3), sizes):
        text = {"Content-Type": "text/plain"}
        cluster.call("POST", f"topics/{topic}/events", b"x" * size, text, node)
    assert len(cluster.lines("read", topic)) == 3 * len(sizes)


def test_a_conflict_over_a_load_token_names_its_cause(cluster: Cluster) -> None:
    path = f"topics/{cluster.topic(1)}/keys/k/events"
    for node, (expected, cause) in product(range(3), [(0, "leader has changed"), (1, "version 0")]):
        condition = {"If-Match": f'"{expected}"'}
        response = cluster.send("POST", path, 1, condition, node, load_token="1-1")
        assert problem(response) == (412, "KEY_VERSION_CONFLICT")
        assert cause in response.json()["detail"]
    response = cluster.send("POST", path, 1, {"If-Match": '"0"'}, load_token="")
    assert problem(response) == (400, "INVALID_ARGUMENT")


def test_a_wrong_append_names_its_cause_and_stores_nothing(cluster):
    topic = cluster.topic()
    for body, headers, status, cause in [
        (b"", {}, 400, "empty"),
        (b'{"a":1} {', {}, 400, "line 1 column 9"),
        ("{}".encode("utf-16"), {}, 400, "UTF-16"),
        ([EVENT, EVENT | {"id": ""}], {}, 400, "event 2"),
        ({}, {"ce-id": "1"}, 400, "specversion"),
        ({}, {"If-Match": '"0"'}, 400, "one key"),
        (EVENT, {"If-Match": "*"}, 400, "one version"),
        (EVENT, {"If-Match": ""}, 400, "If-Match"),
        ({}, {"Idempotency-Sequence": "1"}, 400, "Idempotency-Key"),
        ({}, {"Content-Type": "application/x-www-form-urlencoded"}, 415, "Content-Type"),
        ({}, {"Content-Encoding": "gzip"}, 415, "compressed"),
        ({}, {"If-Unmodified-Since": "Tue, 01 Jan 2013 00:00:00 GMT"}, 400, "If-Match"),
        (EVENT | {f"a{n}": 1 for n in range(10_000)}, {}, 413, "10000 attributes"),
        ({}, {"Origin": "http://other.example"}, 403, "api-origins"),
        ([0] * 100_001, {}, 413, "100000 events"),
        (b"x" * (6 << 20), {"Content-Type": "text/plain"}, 413, "max.batch.bytes"),
        (b" " * (40 << 20), {}, 413, "32 MiB"),
    ]:
        response = cluster.send("POST", f"topics/{topic}/events", body, headers)
        assert (problem(response)[0], response.json()["outcome"]) == (status, "definite"), cause
        assert cause in response.json()["detail"]
    assert events(cluster, topic) == []
    assert problem(cluster.send("GET", f"topics/{topic}/events", filter="false"))[0] == 400
    assert problem(cluster.send("PUT", "topics"))[0] == 405
    assert problem(cluster.send("GET", "nothing")) == (404, "NOT_FOUND")


def test_a_call_that_cannot_obey_a_condition_changes_nothing(cluster: Cluster) -> None:
    topic, stale = cluster.topic(1), {"If-Match": '"0"'}
    cluster.call("POST", f"topics/{topic}/keys/k/events", 1)
    parts = {"parts": [{"topic": topic, "key": "k", "events": [2]}]}
    for response in [
        cluster.send("POST", f"topics/{topic}/erasures", {"key": "k"}, stale),
        cluster.send("POST", "append", parts, stale),
        cluster.send("POST", "append", parts, expected_version=0),
        cluster.send("DELETE", f"topics/{topic}", None, stale),
        cluster.send("DELETE", f"topics/{topic}", dry_run="true"),
        cluster.send("DELETE", f"topics/{topic}", {"dry_run": True}),
    ]:
        assert problem(response) == (400, "INVALID_ARGUMENT")
    assert [it["data"] for it in events(cluster, topic)] == [1]


def test_an_append_is_refused_by_its_head_before_its_body_is_sent(cluster: Cluster) -> None:
    topic = cluster.topic(1)
    for name, header, status in [
        ("missing", ("Content-Length", "1000000"), 404),
        (topic, ("Content-Length", str(40 << 20)), 413),
        (topic, ("Transfer-Encoding", "gzip, chunked"), 501),
    ]:
        with closing(HTTPConnection(urlsplit(cluster.urls[0]).netloc, timeout=30)) as link:
            link.request(
                "POST", f"/v1/topics/{name}/events", None, dict([header], Expect="100-continue")
            )
            assert link.getresponse().status == status


def test_a_webhook_sender_shakes_hands_and_gets_answers_without_a_body(secure: Cluster) -> None:
    topic, sender = secure.topic(ids="unique"), "eventgrid.azure.net"
    path = f"topics/{topic}/events"
    handshake = secure.send("OPTIONS", path, None, {"WebHook-Request-Origin": sender})
    assert (handshake.status, handshake.headers["WebHook-Allowed-Origin"]) == (200, sender)
    headers = {"Origin": sender, "Prefer": "reply"}
    assert secure.send("POST", path, EVENT, headers).status == 401
    headers["Authorization"] = f"Bearer {secure.quipu('token', 'add', 'root').strip()}"
    for node in range(2):
        delivery = secure.send("POST", path, EVENT, headers, node)
        assert (delivery.status, delivery.data) == (204, b"")
    assert secure.lines("read", topic, form="cloudevents") == [EVENT]


class Registry(BaseHTTPRequestHandler):
    """Has the schema 1, and answers for any other id like a server that is no registry."""

    def do_GET(self) -> None:
        self.send_response(200 if self.path == "/schemas/ids/1" else 404)
        self.end_headers()
        self.wfile.write(json.dumps({"schema": '"int"'}).encode())


def test_bytes_are_returned_decoded_or_as_they_were_appended(cluster: Cluster) -> None:
    topic, binary = cluster.topic(1), {"Content-Type": "application/octet-stream"}
    for value in [b"\0\0\0\0\1\x0e", b"\0\x90\0\0\0\0"]:
        cluster.call("POST", f"topics/{topic}/events", value, binary)
    with ThreadingHTTPServer(("127.0.0.1", 0), Registry) as registry:
        Thread(target=registry.serve_forever, daemon=True).start()
        url = f"http://127.0.0.1:{registry.server_port}"
        cluster.quipu("cluster", "set", f"schema.registry.url={url}")
        try:
            until(lambda: events(cluster, topic)[0].get("data") == 7)
            assert events(cluster, topic)[1]["data_base64"] == "AJAAAAAA"
        finally:
            cluster.quipu("cluster", "set", "schema.registry.url=")
            registry.shutdown()


def test_the_metrics_port_serves_no_data(cluster):
    url = f"http://127.0.0.1:{cluster.nodes()[0]['http_port']}/v1/topics"
    assert cluster.http.request("GET", url).status == 404


def test_a_version_is_an_entity_tag(cluster):
    key = f"topics/{cluster.topic()}/keys/k"
    assert (
        cluster.send("POST", f"{key}/events", [1, 2], {"If-None-Match": "*"}).headers["ETag"]
        == '"2"'
    )
    for resource in ["events", "state", "history", "diff"]:
        assert cluster.send("GET", f"{key}/{resource}", node=1).headers["ETag"] == '"2"'
    stale = cluster.send("POST", f"{key}/events", 3, {"If-Match": '"1"'}, node=2)
    assert (*problem(stale), stale.headers["ETag"]) == (412, "KEY_VERSION_CONFLICT", '"2"')
    assert cluster.call("POST", f"{key}/events", 3, {"If-Match": 'W/"2"'})["version"] == 3


@pytest.mark.parametrize("ids", [None, "unique"])
def test_an_idempotency_key_holds_on_every_node_and_only_for_the_same_events(cluster, ids):
    topic = cluster.topic(ids=ids)
    path, key = f"topics/{topic}/events", {"Idempotency-Key": "a"}
    first, *repeats = (cluster.call("POST", path, [1, 2], key, node)["events"] for node in range(3))
    assert repeats == [[it | {"duplicate": True} for it in first]] * 2
    cluster.call("POST", path, [3, 4], key)
    cluster.call("POST", path, [1, 2], {"Idempotency-Key": "b"})
    assert sorted(it["data"] for it in events(cluster, topic)) == [1, 1, 2, 2, 3, 4]


def test_pages_from_changing_nodes_have_each_event_once_and_in_order(cluster, flights):
    offsets, query = [[] for _ in range(6)], {}
    for number in range(100):
        page = cluster.call("GET", "topics/flights/events", node=number % 3, limit=777, **query)
        query["cursor"] = page["cursor"]
        for event in page["events"]:
            offsets[event["partition"]].append(event["offset"])
        if not page["more"]:
            break
    ends = cluster.call("GET", "topics/flights/partitions")["partitions"]
    assert offsets == [list(range(it["end_offset"])) for it in ends]
    assert sum(map(len, offsets)) == 12_134


def test_keys_history_and_diff_are_those_of_the_command_line(cluster, flights):
    key, of_key = f"topics/flights/keys/{AIRCRAFT}", ["flights", "--key", AIRCRAFT]
    first = cluster.call("GET", f"{key}/history", limit=5, to="2013-01-05")
    rest = cluster.call("GET", f"{key}/history", from_=first["version"], to="2013-01-05")
    assert (first["more"], rest["more"]) == (True, False)
    assert first["revisions"] + rest["revisions"] == cluster.lines(
        "history", *of_key, "--to", "2013-01-05"
    )
    assert cluster.call("GET", f"{key}/diff", from_=3)["changes"] == cluster.lines(
        "diff", *of_key, "--from", 3
    )
    first = cluster.call("GET", "topics/flights/keys", limit=1500)
    rest = cluster.call("GET", "topics/flights/keys", cursor=first["cursor"], limit=5000)
    assert (len({it["key"] for it in first["keys"] + rest["keys"]}), rest["cursor"]) == (2048, None)
    assert cluster.call("GET", "trace", id=FLIGHT, limit=2)["truncated"]


def test_a_fold_cannot_exhaust_a_node(cluster):
    key = f"topics/{cluster.topic(1)}/keys/k"
    cluster.call("POST", f"{key}/events", [0] * 3000)
    for fold, cause in [
        ('s += "x"\ns += state.s', "too long"),
        (f's += "{"x" * 8000}"', "too large"),
    ]:
        refused = cluster.send("GET", f"{key}/state", fold=fold)
        assert (refused.status, cause in refused.json()["detail"]) == (400, True)
    cluster.call("POST", f"{key}-wide/events", {"x" * 100_000: dict.fromkeys(range(9_000), 0)})
    for call in ["history", "diff"]:
        assert "too large" in cluster.send("GET", f"{key}-wide/{call}").json()["detail"]


def test_a_stream_resumes_on_another_node_after_its_last_id(cluster):
    topic = cluster.topic(1, keys=None)
    path, query = (
        f"topics/{topic}/follow",
        {"from_": "latest", "where": "data.n > 0", "stream": True},
    )
    cluster.call("POST", f"topics/{topic}/events", {"n": 9})
    _, start, _ = next(messages(cluster.send("GET", path, **query)))
    cluster.call("POST", f"topics/{topic}/events", b'{\r\n"n": 1} {"n": 0} {"n": 2}')
    id, first = next_event(
        messages(cluster.send("GET", path, None, {"Last-Event-ID": start}, 1, **query))
    )
    stream = messages(cluster.send("GET", path, None, {"Last-Event-ID": id}, 2, **query))
    assert [first, next_event(stream)[1]] == [{"n": 1}, {"n": 2}]

    cluster.quipu("topic", "partitions", topic, 2)
    cluster.quipu("append", topic, "--partition", 1, input='no JSON\n{"n": 3}\n')
    assert [next(stream)[0], next_event(stream)[1]] == ["warning", {"n": 3}]
    cluster.call("DELETE", f"topics/{topic}")
    assert [(kind, data["code"]) for kind, _, data in stream] == [("problem", "UNKNOWN_TOPIC")]


def test_an_event_source_is_told_to_come_back_while_a_partition_is_unavailable(cluster):
    cluster.call("POST", "topics", {"name": "single", "replicas": 1})
    [holder] = cluster.call("GET", "topics/single/partitions")["partitions"][0]["replicas"]
    call = "GET", "topics/single/follow", None, {"Accept": "text/event-stream"}, holder % 3, True
    cluster.quipu("append", "single", "--header", "a=1", "--header", "a=2", input="x\u2028y\n")
    with cluster.killed(holder - 1):
        [(kind, _, error)] = messages(cluster.send(*call))
    assert (kind, error["retriable"]) == ("problem", True)
    line = next(line for line in cluster.send(*call) if b"offset" in line).decode("ascii")
    assert '"data":"x\\u2028y","headers":{"a":"2"},"headers_repeated":{"a":["1"]}' in line


def test_a_recreated_topic_is_not_taken_for_the_old_one(cluster):
    topic = cluster.topic(1)
    cursor = cluster.call("GET", f"topics/{topic}/events")["cursor"]
    cluster.quipu("topic", "rm", topic, "--yes")
    cluster.topic(5, topic)
    for key in "abc":
        cluster.quipu("append", topic, "--key", key, input="1\n")
        assert cluster.call("GET", f"topics/{topic}/keys/{key}/events")["version"] == 1
    assert problem(cluster.send("GET", f"topics/{topic}/events", cursor=cursor))[0] == 410


def test_members_share_partitions_and_get_what_is_not_committed(cluster):
    topic = cluster.topic(4)

    def poll(member, node):
        body = {"topic": topic, "from": "latest"}
        return cluster.call("POST", f"groups/{topic}/members/{member}/poll", body, node=node)

    cluster.call("POST", f"topics/{topic}/events", {"n": -1})
    assert poll("a", 0)["events"] == []
    cluster.call("POST", f"topics/{topic}/events", [{"n": n} for n in range(40)], key_path=".n")
    alone = poll("a", 1)
    assert (len(alone["events"]), poll("b", 2)["events"]) == (40, [])
    a, b = poll("a", 2), poll("b", 0)
    assert len(a["commit"]["offsets"]) == len(b["commit"]["offsets"]) == 2
    assert sorted(it["data"]["n"] for it in a["events"] + b["events"]) == list(range(40))
    assert problem(cluster.send("POST", f"groups/{topic}/commit", alone["commit"]))[0] == 409
    cluster.call("POST", f"groups/{topic}/commit", a["commit"], node=1)
    cluster.call("DELETE", f"groups/{topic}/members/b")
    assert poll("a", 0)["events"] == b["events"]


def test_the_caller_is_limited_and_audited_on_the_node_that_executes(secure):
    secure.quipu("user", "add", "ann", "--no-password")
    secure.quipu("acl", "add", "ann", "all", "topic:ann*")
    login = {"Authorization": f"Bearer {secure.quipu('token', 'add', 'ann').strip()}"}
    hidden = secure.topic(1, events="indexed")
    secure.quipu("append", hidden, "--cloudevents", input=json.dumps(EVENT))
    for node in range(3):
        topic = {"name": f"ann-{node}", "settings": {"events": "indexed"}}
        secure.call("POST", "topics", topic, login, node)
        assert problem(secure.send("DELETE", f"topics/{hidden}", None, login, node))[0] == 403
        assert problem(secure.send("GET", "events", None, login, node, id="1"))[0] == 404
    acts = secure.lines(
        "read", "_audit", "--where", 'data.what.startsWith("topic:ann-")', form="cloudevents"
    )
    assert [(it["data"]["who"], it["data"]["from"]) for it in acts] == [
        ("user:ann", "127.0.0.1")
    ] * 3

    stream = messages(secure.send("GET", "topics/ann-1/follow", None, login, stream=True))
    secure.quipu("quota", "set", "user:ann", "--bytes-in", "1KiB")
    until(lambda: secure.send("POST", "topics/ann-0/events", "x" * 200_000, login).status == 429)
    secure.quipu("user", "rm", "ann")
    assert list(stream)[-1][2]["code"] == "UNAUTHENTICATED"


def test_a_call_that_is_refused_before_its_body_keeps_the_connection(cluster: Cluster) -> None:
    body = b" " * 500_000
    headers = {"Content-Type": "application/json", "Quipu-Token": "no token"}
    with closing(HTTPConnection(urlsplit(cluster.urls[0]).netloc, timeout=60)) as connection:
        for _ in range(3):
            connection.request("POST", "/v1/topics", body, headers)
            with connection.getresponse() as response:
                assert (response.status, response.will_close) == (400, False)
                assert b"token" in response.read().lower()
