"""Queries by tags and conditions on them, in each client."""

from concurrent.futures import ThreadPoolExecutor

import pytest
import quipu
from quipu import Condition, NewEvent, QueryItem

from cluster import ROOT, run, until

MATH, ADA = QueryItem(tags=["course:math"]), QueryItem(tags=["student:ada"])


@pytest.fixture
def topic(cluster):
    return cluster.topic(1, keys=None, tags="indexed")


def tagged(*tags, type="booked", data=0):
    return NewEvent(type, data, tags=tags)


def offsets(matches):
    return [event["offset"] for event in matches["events"]]


def condition_of(query, matches):
    return Condition(query, matches["next_offset"], matches["token"])


def test_a_query_finds_events_by_all_tags_of_any_item(connect, topic):
    client = connect()
    both = tagged("course:math", "student:ada")
    others = [tagged("course:math", type="opened"), tagged("student:ada"), tagged("ü x"), tagged()]
    client.append(topic, [both, *others])
    read = client.read(topic)
    assert [it["tags"] for it in read] == [list(it.tags) for it in [both, *others]]
    for query, found in [
        ([MATH], [0, 1]),
        ([QueryItem(tags=both.tags)], [0]),
        ([QueryItem(tags=["course:math"], types=["opened", "closed"]), ADA], [0, 1, 2]),
        ([QueryItem(types=["opened"]), QueryItem(tags=["ü x"])], [1, 3]),
        ([QueryItem(tags=["course"])], []),
        ([], [0, 1, 2, 3, 4]),
    ]:
        matches = client.query(topic, query)
        assert (offsets(matches), matches["next_offset"], matches["more"]) == (found, 5, False)
    assert client.query(topic, [ADA])["events"][0]["tags"] == list(both.tags)


def test_a_query_joins_its_pages_in_both_directions(cluster, connect, topic):
    client, count = connect(), 10_600
    for start in range(0, count, 530):
        events = [tagged("course:math" if it % 50 else "x") for it in range(start, start + 530)]
        cluster.client().append(topic, events)
    found = [it for it in range(count) if it % 50]
    for options, wanted, start, end in [
        ({}, found, 0, count),
        ({"backward": True}, found[::-1], 0, count),
        ({"from_offset": 49, "before_offset": 53}, [49, 51, 52], 49, 53),
        ({"from_offset": 49, "before_offset": 53, "backward": True}, [52, 51, 49], 49, 53),
    ]:
        matches = client.query(topic, [MATH], **options)
        assert offsets(matches) == wanted
        assert (matches["start_offset"], matches["next_offset"]) == (start, end)
        assert not matches["more"]
    first = client.query(topic, [MATH], limit=10_002)
    rest = client.query(topic, [MATH], from_offset=first["next_offset"])
    assert first["more"] and [offsets(first), offsets(rest)] == [found[:10_002], found[10_002:]]
    last = client.query(topic, [QueryItem(tags=["x"])], backward=True, limit=1)
    assert (offsets(last), last["next_offset"], last["more"]) == ([10_550], count, True)


def test_a_query_does_not_continue_in_a_topic_that_was_created_again(cluster, connect, topic):
    client = connect()
    client.append(topic, [tagged()])
    after = {"from_offset": 1, "token": client.query(topic, [MATH])["token"]}
    assert client.query(topic, [MATH], **after)["next_offset"] == 1
    cluster.call("DELETE", f"topics/{topic}")
    cluster.topic(1, topic, keys=None, tags="indexed")
    client.append(topic, [tagged("course:math")] * 2)
    with pytest.raises(quipu.QuipuError, match="created again") as refused:
        client.query(topic, [MATH], **after)
    assert refused.value.code == "OFFSET_OUT_OF_RANGE"


def test_a_query_waits_for_a_matching_event(cluster, connect, topic):
    client = connect()
    assert client.query(topic, [ADA], wait=0.1)["events"] == []
    with ThreadPoolExecutor() as pool:
        waiting = pool.submit(client.query, topic, [ADA], wait=20)
        for tag in ("student:bob", "student:ada"):
            cluster.client().append(topic, tagged(tag))
        assert offsets(waiting.result()) == [1]


def test_only_a_matching_event_fails_a_condition(connect, topic):
    client, query = connect(), [MATH, QueryItem(tags=["student:ada"], types=["booked"])]
    client.append(topic, tagged("course:math"))
    condition = condition_of(query, client.query(topic, query))
    client.append(topic, [tagged("course:art"), tagged("student:ada", type="renamed"), tagged()])
    appended = client.append_unless(topic, [tagged("student:ada"), tagged()], condition)
    assert [it["offset"] for it in appended["events"]] == [4, 5]
    for stale in (condition, Condition([MATH])):
        with pytest.raises(quipu.TagConflictError) as conflict:
            client.append_unless(topic, [tagged()], stale)
        assert (conflict.value.code, conflict.value.may_have_happened) == ("TAG_CONFLICT", False)
    assert len(client.read(topic)) == 6


def test_a_condition_fails_in_a_topic_that_was_created_again(cluster, connect, topic):
    client = connect()
    condition = condition_of([MATH], client.query(topic, [MATH]))
    cluster.quipu("topic", "rm", topic, "--yes")
    cluster.topic(1, topic, keys=None, tags="indexed")
    with pytest.raises(quipu.TagConflictError):
        client.append_unless(topic, [tagged()], condition)


def test_racing_writers_fill_a_course_exactly_while_a_node_is_killed(cluster, connect, topic):
    def book_all(client, name):
        return [it for it in range(20) if client.book(topic, "math", f"{name}{it}", 50)]

    with ThreadPoolExecutor() as pool:
        writers = {name: pool.submit(book_all, connect(), name) for name in "abcd"}
        until(lambda: len(cluster.client().query(topic, MATH).events) >= 5)
        [partition] = cluster.call("GET", f"topics/{topic}/partitions")["partitions"]
        with cluster.killed(partition["leader"] - 1):
            booked = [f"student:{name}{it}" for name in writers for it in writers[name].result()]
    events = cluster.client().query(topic, MATH).events
    assert [it.data for it in events] == list(range(50)), "each has seen all before it"
    assert sorted(it.tags[1] for it in events) == sorted(booked)


def test_a_tag_is_erased(connect, topic):
    client = connect()
    client.append(topic, [tagged("course:math", "student:ada"), tagged("course:math")])
    assert client.erase(topic, tag="student:ada") >= 0
    assert offsets(client.query(topic, [MATH])) == [1]
    client.append_unless(topic, [tagged("student:ada")], Condition([ADA]))


def test_bad_tags_and_queries_are_refused(cluster, connect, topic):
    client = connect()
    for code, call in [
        ("INVALID_ARGUMENT", lambda: client.query(cluster.topic(1), [MATH])),
        ("OFFSET_OUT_OF_RANGE", lambda: client.query(topic, [MATH], from_offset=1)),
        ("INVALID_ARGUMENT", lambda: client.append(topic, tagged("a,b"))),
        ("INVALID_ARGUMENT", lambda: client.append_unless(topic, [tagged(" a")], Condition([]))),
    ]:
        with pytest.raises(quipu.QuipuError) as refusal:
            call()
        assert (refusal.value.code, refusal.value.may_have_happened) == (code, False)


def test_the_typescript_client_passes_its_own_tests():
    run("node", "--test", ROOT / "client/typescript/dist/test/tags.js")
