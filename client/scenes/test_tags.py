"""Tags by HTTP, by Kafka's clients and by the Python client (docs/tags.md)."""

import asyncio
import json
import os
import random
import runpy
import sys
import threading
import time
import uuid
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from itertools import count
from subprocess import PIPE, Popen

import pytest
import quipu
import quipu.aio
from confluent_kafka import OFFSET_BEGINNING, Consumer, Producer, TopicPartition
from quipu import Condition, EventTypes, NewEvent, QueryItem

from cluster import BIN, ROOT, until
from test_clients import losing_answers

EXAMPLE = ROOT / "client/python/examples/course_booking.py"
A, B = QueryItem(tags=["a"]), QueryItem(tags=["b"])


@dataclass
class Counted:
    name: str
    number: int


TYPES = EventTypes({"counted": Counted}, tags={"counted": lambda it: [it.name]})


@pytest.fixture
def topic(cluster):
    return cluster.topic(1, keys="", tags="indexed")


@pytest.fixture
def client(cluster):
    return quipu.Client(cluster.urls, types=TYPES)


def event(tags, **attributes):
    required = {"specversion": "1.0", "id": str(uuid.uuid4()), "source": "/", "type": "t"}
    return required | {"tags": tags} | attributes


def offsets(matches):
    return [it.offset for it in matches.events]


def refusal(response):
    problem = response.json()
    return response.status, problem.get("code"), problem.get("outcome")


def test_pages_in_both_directions_have_what_a_naive_filter_finds(cluster, client, topic):
    seed = int(os.environ.get("SEED", "1"))
    print(f"repeat with: SEED={seed} scripts/scenes.sh test_tags.py")
    rng, events = random.Random(seed), []
    for _ in range(12):
        new = [
            NewEvent(rng.choice("xyz"), tags=rng.sample("abcde", rng.randrange(4)))
            for _ in range(rng.choice([1, 2, 30]))
        ]
        client.append(topic, new)
        events += new

    def matches(item, event):
        return set(item["tags"]) <= set(event.tags) and event.type in (item["types"] or "xyz")

    for _ in range(25):
        query = [
            {"tags": rng.sample("abcdef", rng.randrange(3)), "types": rng.sample("xyz", size)}
            for size in rng.choices(range(3), k=rng.randrange(4))
        ]
        start, end = sorted(rng.choices(range(len(events) + 1), k=2))
        expected = [
            (offset, list(events[offset].tags))
            for offset in range(start, end)
            if not query or any(matches(item, events[offset]) for item in query)
        ]
        for backward in False, True:
            body = {"query": query, "from_offset": start, "before_offset": end}
            body |= {"backward": backward, "limit": rng.choice([1, 7, 7, 1000])}
            found, page = [], {"more": True}
            while page["more"]:
                page = cluster.call(
                    "POST", f"topics/{topic}/tags/query", body, node=rng.randrange(3)
                )
                assert len(page["events"]) <= body["limit"]
                covered = range(page["start_offset"], page["next_offset"])
                assert all(it["offset"] in covered for it in page["events"]), body
                found += [(it["offset"], it.get("tags", [])) for it in page["events"]]
                body |= (
                    {"before_offset": covered.start} if backward else {"from_offset": covered.stop}
                )
            assert found == (expected[::-1] if backward else expected), body
            assert (covered.start == start) if backward else (covered.stop == end), body


def test_a_condition_fails_only_for_a_matching_event_and_not_for_its_own(cluster, topic):
    def append(events, from_offset, node=0, headers=None):
        condition = {"query": [{"tags": ["a", "b"], "types": ["t"]}], "from_offset": from_offset}
        body = {"events": events, "condition": condition}
        return cluster.send("POST", f"topics/{topic}/tags/append", body, headers, node=node)

    assert append([event(["a"]), event("b,c"), event("a,b", type="other")], 0).status < 300
    events, key = [event(["b", "a"]), event([])], {"Idempotency-Key": "k"}
    for node in range(3):
        placed = append(events, 0, node, key).json()["events"]
        assert [(it["offset"], it["duplicate"]) for it in placed] == [(3, node > 0), (4, node > 0)]
    for node, from_offset in enumerate([0, 2, 3]):
        assert refusal(append([event([])] * 2, from_offset, node)) == (
            412,
            "TAG_CONFLICT",
            "definite",
        )
    assert append([event([])], 4).json()["events"][0]["offset"] == 5


def test_events_have_their_tags_on_every_route(cluster, client):
    topic = cluster.topic(1, tags="indexed", events="indexed")
    cluster.call("POST", f"topics/{topic}/keys/k/events", {}, type="t", tags="b,a")
    cluster.call("POST", f"topics/{topic}/keys/k/events", event("b,a", id=topic))
    binary = {"ce-specversion": "1.0", "ce-id": "1", "ce-source": "/", "ce-type": "t"}
    cluster.call("POST", f"topics/{topic}/keys/k/events", {}, binary | {"ce-tags": "b,a"})
    client.append_atomic(quipu.Part(topic, NewEvent("t", tags=["b", "a"]), key="k"))
    client.append(topic, quipu.copy_of(client.get(topic, topics=[topic])[0]), key="k")
    client.append(topic, NewEvent("t"), key="k")
    with quipu.Consumer(client, topic, group=topic) as consumer:
        consumed = [next(consumer) for _ in range(6)]
    loaded, queried = client.load(topic, "k").events, client.query(topic).events
    for events in list(client.read(topic)), loaded, queried, consumed:
        assert [it.tags for it in events] == [["b", "a"]] * 5 + [[]]
        assert [it.headers.get("ce_tags") for it in events] == ["b,a"] * 5 + [None]
    assert len(client.query(topic, A).events) == 5


@pytest.mark.parametrize(
    "tags", [[""], ["a,b"], [" a"], ["a\t"], ["é" * 128], list("abcdefghijklmnopq"), [1], {"a": 1}]
)
def test_a_bad_tag_fails_the_whole_append(cluster, client, topic, tags):
    events = [event(["good"]), event(tags)]
    for route, body in [("events", events), ("tags/append", {"events": events})]:
        response = cluster.send("POST", f"topics/{topic}/{route}", body)
        assert refusal(response) == (400, "INVALID_ARGUMENT", "definite")
    assert client.query(topic).next_offset == 0


def test_the_limits_hold_exactly_and_bad_requests_are_refused(cluster, client, topic):
    tags = [f"{it:x}{'é' * 127}" for it in range(16)]
    client.append(topic, NewEvent("t", tags=tags))
    items = [QueryItem(tags=tags), *(QueryItem(types=[f"{it}"]) for it in range(984))]
    assert client.query(topic, items).events[0].tags == tags
    too_many = [{"tags": [f"{it}"]} for it in range(1001)]
    queries = [{}, ["a"], [{"tags": "a"}], [{"tag": ["a"]}], [{"tags": ["a,b"]}], too_many]
    bad = [("query", {"query": it}) for it in queries]
    bad += [("query", it) for it in [{"limit": 0}, {"limit": 10_001}, {"from_offset": -1}]]
    bad += [("query", it) for it in [{"after": 1}, {"backward": True, "wait_ms": 1}, b"{"]]
    conditions = [{"query": it, "from_offset": 0} for it in queries]
    conditions += [{"query": [], "from_offset": 1, "token": "?"}, {"query": [], "after": 1}]
    bad += [("append", {"events": [event([])], "condition": it}) for it in conditions]
    bad += [("append", it) for it in [{}, {"events": [event([])], "conditions": {}}]]
    for call, body in bad:
        response = cluster.send("POST", f"topics/{topic}/tags/{call}", body)
        assert refusal(response) == (400, "INVALID_ARGUMENT", "definite"), f"{call} {body!r:.200}"
    assert client.query(topic).next_offset == 1
    with pytest.raises(quipu.QuipuError, match="OFFSET_OUT_OF_RANGE"):
        client.query(topic, from_offset=2)
    for name, code in [(cluster.topic(1), "INVALID_ARGUMENT"), ("nowhere", "UNKNOWN_TOPIC")]:
        with pytest.raises(quipu.QuipuError, match=code):
            client.query(name)
        with pytest.raises(quipu.QuipuError, match=code):
            client.append_unless(name, NewEvent("t"), Condition(A))
    with pytest.raises(quipu.QuipuError, match="one partition"):
        client.create_topic(f"{topic}-2", partitions=2, settings={"tags": "indexed"})


def test_a_query_waits_for_a_matching_event(client, topic):
    started = time.monotonic()
    assert client.query(topic, A, wait=0.3).events == []
    assert time.monotonic() - started >= 0.3
    with ThreadPoolExecutor() as threads:
        waiting = threads.submit(client.query, topic, A, wait=20)
        client.append(topic, NewEvent("t", tags=["b"]))
        with pytest.raises(TimeoutError):
            waiting.result(0.3)
        client.append(topic, NewEvent("t", tags=["a"]))
        assert offsets(waiting.result(10)) == [1]


def test_kafka_s_producers_set_tags_and_its_consumers_read_them(cluster, client, topic):
    paths = {"event.type.path": ".kind", "event.tags.paths": "order:.id,product:.items"}
    orders = cluster.topic(1, keys="", tags="indexed", **paths)
    servers = {"bootstrap.servers": f"127.0.0.1:{cluster.nodes()[0]['kafka_port']}"}
    producer, errors = Producer(servers | {"compression.type": "zstd"}), []

    def produce(name, value, *headers):
        producer.produce(
            name, value, headers=list(headers), on_delivery=lambda it, _: errors.append(it)
        )
        assert producer.flush(30) == 0
        return errors.pop()

    before = client.query(topic, B)
    assert not produce(topic, b"1", ("ce_type", "x"), ("ce_tags", "a,b"))
    assert not produce(topic, b"2", ("ce_type", "y"), ("ce_tags", "a"), ("ce_tags", "c"))
    assert produce(topic, b"3", ("ce_tags", "x" * 256))
    assert not produce(orders, json.dumps({"kind": "placed", "id": 7, "items": ["a", "b"]}))
    assert not produce(orders, json.dumps({"kind": "paid", "id": 7}), ("ce_tags", "own"))
    assert produce(orders, b"not JSON")
    assert [it.tags for it in client.query(topic, A).events] == [["a", "b"], ["a", "c"]]
    assert offsets(client.query(topic, QueryItem(tags=["a"], types=["y"]))) == [1]
    assert offsets(client.query(orders, QueryItem(tags=["product:b"]))) == [0]
    assert offsets(client.query(orders, QueryItem(tags=["order:7"], types=["paid"]))) == [1]
    with pytest.raises(quipu.TagConflictError):
        client.append_unless(topic, NewEvent("t"), before.condition)
    client.append_unless(topic, NewEvent("t", tags=["d", "e"]), client.query(topic, B).condition)

    consumer = Consumer(servers | {"group.id": topic, "enable.auto.commit": False})
    consumer.assign([TopicPartition(name, 0, OFFSET_BEGINNING) for name in (topic, orders)])
    records = consumer.consume(5, 30)
    consumer.close()
    read = {topic: [], orders: []}
    for record in records:
        tags = b",".join(value for name, value in record.headers() if name == "ce_tags")
        read[record.topic()].append(" ".join(sorted(tags.decode().split(","))))
    assert read == {
        topic: ["a b", "a c", "d e"],
        orders: ["order:7 product:a product:b", "order:7 own"],
    }


def test_an_erased_tag_matches_no_query_and_no_condition(cluster, client, topic):
    client.append(topic, [NewEvent("t", tags=list(tags)) for tags in ("a", "ab", "b", "")])
    assert client.erase(topic, tag="a") > 0
    assert (offsets(client.query(topic, A)), offsets(client.query(topic, B))) == ([], [2])
    client.append_unless(topic, NewEvent("t", tags=["a"]), Condition(A))
    assert [it.tags for it in client.read(topic)] == [["b"], [], ["a"]]
    assert [it.tags for it in client.query(topic, backward=True).events] == [["a"], [], ["b"]]
    with pytest.raises(quipu.QuipuError, match="NOT_SUPPORTED.*keys=indexed"):
        client.erase(cluster.topic(1, tags="indexed"), tag="a")
    with pytest.raises(quipu.QuipuError, match="INVALID_ARGUMENT"):
        client.erase(topic, tag="a,b")
    response = cluster.send("POST", f"topics/{topic}/erasures", {"key": "k", "tag": "b"})
    assert response.status == 400


def test_the_client_joins_pages_and_knows_how_far_it_has_looked(client, topic):
    for _ in range(6):
        client.append(topic, [NewEvent("t", "x" * 1_000_000, tags=["a"]), NewEvent("t")])
    for options, expected in [
        ({}, ([0, 2, 4, 6, 8, 10], 0, 12, False)),
        ({"backward": True}, ([10, 8, 6, 4, 2, 0], 0, 12, False)),
        ({"from_offset": 1, "before_offset": 4}, ([2], 1, 4, False)),
    ]:
        found = client.query(topic, A, **options)
        assert (offsets(found), found.start_offset, found.next_offset, found.more) == expected
    first, last = client.query(topic, A, limit=5), client.query(topic, A, backward=True, limit=1)
    assert (offsets(first), first.more, offsets(last)) == ([0, 2, 4, 6, 8], True, [10])
    with pytest.raises(quipu.TagConflictError):
        client.append_unless(topic, NewEvent("t"), first.condition)
    client.append_unless(topic, NewEvent("t"), last.condition)


def test_a_condition_fails_in_a_topic_that_was_created_again(cluster, client, topic):
    client.append(topic, NewEvent("t"))
    condition = client.query(topic, A).condition
    cluster.call("DELETE", f"topics/{topic}")
    cluster.topic(1, topic, keys="", tags="indexed")
    for _ in range(2):
        with pytest.raises(quipu.TagConflictError):
            client.append_unless(topic, NewEvent("t"), condition)
        client.append(topic, NewEvent("t", tags=["a"]))


def test_the_command_line_stops_following_a_topic_that_was_created_again(cluster, client, topic):
    client.append(topic, NewEvent("t", "old", tags=["a"]))
    command = [BIN / "quipu", "query", topic, "a", "--follow"]
    options = {"cwd": cluster.folder, "env": cluster.env, "stdout": PIPE, "stderr": PIPE}
    with Popen(command, text=True, **options) as follower:
        try:
            assert "old" in follower.stdout.readline()
            cluster.call("DELETE", f"topics/{topic}")
            cluster.topic(1, topic, keys="", tags="indexed")
            client.append(topic, [NewEvent("t", "new", tags=["a"])] * 3)
            printed, error = follower.communicate(timeout=60)
        finally:
            follower.kill()
    assert (follower.returncode, printed) == (1, "")
    assert topic in error


def test_an_object_that_is_no_cloudevent_is_not_stored_without_its_tags(cluster, client, topic):
    body = {"events": [{"type": "t", "tags": ["a"]}], "condition": {"query": [{"tags": ["a"]}]}}
    response = cluster.send("POST", f"topics/{topic}/tags/append", body)
    assert refusal(response) == (400, "INVALID_ARGUMENT", "definite")
    assert "specversion" in response.json()["detail"]
    assert client.query(topic).next_offset == 0


def test_a_topic_with_paths_refuses_an_envelope_that_lacks_its_version(cluster, client):
    topic = cluster.topic(1, tags="indexed", **{"event.tags.paths": "post:.id"})
    route = f"topics/{topic}/tags/append"
    response = cluster.send("POST", route, {"events": [{"tags": ["a"], "data": {}}]})
    assert refusal(response) == (400, "INVALID_ARGUMENT", "definite")
    cluster.call("POST", route, {"events": [{"id": 1, "tags": ["data"]}]})
    assert [it.tags for it in client.query(topic).events] == [["post:1"]]


def test_a_query_waits_longer_than_a_call_may_take(cluster, topic):
    page = cluster.call("POST", f"topics/{topic}/tags/query", {"wait_ms": 11_000})
    assert (page["events"], page["next_offset"]) == ([], 0)


def test_a_query_names_the_open_transaction_that_it_waits_for(cluster, client, topic):
    servers = {"bootstrap.servers": f"127.0.0.1:{cluster.nodes()[0]['kafka_port']}"}
    producer = Producer(servers | {"transactional.id": f"{topic}-writer"})
    producer.init_transactions(30)
    producer.begin_transaction()
    producer.produce(topic, b"1", headers={"ce_tags": "a"})
    assert producer.flush(30) == 0
    response = cluster.send("POST", f"topics/{topic}/tags/query", {"query": [{"tags": ["a"]}]})
    assert (response.status, f"{topic}-writer" in response.json()["detail"]) == (504, True)
    assert offsets(client.query(topic, B)) == []
    producer.commit_transaction(30)
    assert offsets(client.query(topic, A)) == [0]


def test_a_lost_answer_makes_neither_a_conflict_nor_a_second_event(cluster, client, topic):
    with losing_answers(cluster) as proxy:
        new = NewEvent("t", tags=["a"])
        retried = quipu.Client([proxy, *cluster.urls]).append_unless(topic, new, Condition(A))
        with pytest.raises(quipu.TagConflictError) as conflict:
            quipu.Client([proxy, *cluster.urls]).append_unless(topic, new, Condition(A))
        with pytest.raises(quipu.UnavailableError) as unanswered:
            quipu.Client(proxy, timeout=0.1).query(topic)
    assert [(it.offset, it.duplicate) for it in retried.events] == [(0, True)]
    assert not conflict.value.may_have_happened and not unanswered.value.may_have_happened
    assert offsets(client.query(topic)) == [0]


def test_tasks_that_decide_at_once_count_without_a_gap(cluster, client, topic):
    def evolve(numbers, event):
        numbers.append(event.data.number)
        return numbers

    def increment(client, name):
        query = QueryItem(tags=[name], types=[Counted])
        return client.decide_by_query(topic, query, [], evolve, lambda it: [Counted(name, len(it))])

    async def race():
        async with quipu.aio.Client(cluster.urls, types=TYPES) as client:
            await asyncio.gather(*(increment(client, name) for name in "ab" * 8))

    asyncio.run(race())
    for query in A, B:
        assert [it.data.number for it in client.query(topic, query).events] == list(range(8))


def test_a_decision_ends_with_a_refusal_or_after_the_timeout(cluster, client, topic):
    def decide(decide):
        impatient = quipu.Client(cluster.urls, timeout=2)
        return impatient.decide_by_query(topic, A, None, lambda *_: None, decide)

    def be_overtaken(_):
        client.append(topic, NewEvent("other", tags=["a"]))
        return [NewEvent("own")]

    assert decide(lambda _: []).events == []
    with pytest.raises(ZeroDivisionError):
        decide(lambda _: 1 / 0)
    with pytest.raises(quipu.TagConflictError):
        decide(be_overtaken)
    assert {it.type for it in client.read(topic)} == {"other"}


def test_a_repeated_command_succeeds_and_a_partly_known_one_fails(cluster, client):
    topic = cluster.topic(1, keys="", tags="indexed", ids="unique")

    def decide(ids):
        events = [NewEvent("t", id=id, tags=["a"]) for id in ids]
        return client.decide_by_query(topic, A, None, lambda *_: None, lambda _: events).events

    assert [it.duplicate for it in decide("12") + decide("12")] == [False, False, True, True]
    with pytest.raises(quipu.DuplicateIdError) as error:
        decide("23")
    assert error.value.may_have_happened == (len(client.query(topic, A).events) == 3)


def test_the_client_refuses_what_it_would_misread(client, topic):
    client.append(
        topic, [NewEvent("t", tags="ab"), NewEvent("counted", Counted("c", 1), tags="ab")]
    )
    found = client.query(topic, QueryItem(tags="ab")).events
    assert [it.tags for it in found] == [["ab"], ["c", "ab"]]
    for call in [
        lambda: client.query(topic, "a"),
        lambda: client.query(topic, None),
        lambda: client.query(topic, QueryItem(types=[int])),
        lambda: client.append_unless(topic, NewEvent("t"), A),
        lambda: client.erase(topic),
        lambda: client.erase(topic, "k", tag="a"),
    ]:
        with pytest.raises(TypeError):
            call()


def test_the_course_booking_is_short_and_fills_its_seats(cluster):
    assert len(EXAMPLE.read_text().splitlines()) < 100
    assert cluster.run(sys.executable, EXAMPLE) == "15 of 48 wishes got a seat\n"


def test_16_writers_never_overbook_while_leaders_are_killed(cluster, topic):
    school = runpy.run_path(str(EXAMPLE))
    seats, courses_max = 3, school["COURSES_MAX"]
    acknowledged, calls, stop = [], count(), threading.Event()

    def write(seed):
        """All writers compete for one term's 4 courses and 6 students, so both limits bind."""
        client, rng = quipu.Client(cluster.urls, types=school["TYPES"]), random.Random(seed)
        while not stop.is_set():
            term = next(calls) // 32
            course, student = f"{term}/{rng.randrange(4)}", f"{term}/{rng.randrange(6)}"
            school["define"](client, topic, course, seats)
            if school["book"](client, topic, course, student):
                acknowledged.append((course, student))

    def wait_for_bookings():
        wanted = len(acknowledged) + 30
        until(lambda: len(acknowledged) >= wanted or any(it.done() for it in writers))

    with ThreadPoolExecutor(16) as threads:
        writers = [threads.submit(write, seed) for seed in range(16)]
        try:
            for _ in range(3):
                wait_for_bookings()
                with cluster.killed(cluster.leader(topic)):
                    wait_for_bookings()
        finally:
            stop.set()
    for writer in writers:
        writer.result()
    events = list(cluster.client().read(topic))
    booked = [(it.data["course"], it.data["student"]) for it in events if it.type == "seat.booked"]
    defined = [it.data["course"] for it in events if it.type == "course.defined"]
    assert max(Counter(course for course, _ in booked).values()) == seats
    assert max(Counter(student for _, student in booked).values()) == courses_max
    assert sorted(booked) == sorted(acknowledged) == sorted(set(acknowledged))
    assert len(defined) == len(set(defined))
