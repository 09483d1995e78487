"""Reads from the newest event on, by HTTP."""

import os
import random

import pytest
import quipu


def pages(cluster, topics, **query):
    page = {"more": True}
    while page["more"]:
        cursor = {"cursor": page["cursor"]} if "cursor" in page else {}
        page = cluster.call("GET", f"topics/{topics}/events", **query, **cursor)
        yield page["events"]


def test_pages_are_the_reverse_of_a_forward_read(cluster):
    seed = int(os.environ.get("SEED", "1"))
    print(f"repeat with: SEED={seed} scripts/scenes.sh test_backward.py")
    rng, client = random.Random(seed), quipu.Client(cluster.urls)
    topics = [cluster.topic(partitions) for partitions in (1, 7)]
    for _ in range(60):
        # Most events are in a few partitions. Atomic appends leave markers, and erasures gaps.
        key, count = f"k{rng.choice([0, 0, 0, *range(12)])}", rng.choice([1, 1, 2, 40])
        events = [quipu.NewEvent("t", rng.randrange(100)) for _ in range(count)]
        if rng.random() < 0.3:
            client.append_atomic(*(quipu.Part(topic, events, key=key) for topic in topics))
        else:
            client.append(rng.choice(topics), events, key=key)
    client.erase(topics[1], "k0")
    names = ",".join(topics)
    for where, limit in [("true", 37), ("true", 1000), ("data < 3", 1), ("data > 100", 5)]:
        forward = [it for page in pages(cluster, names, where=where) for it in page]
        backward = list(pages(cluster, names, where=where, limit=limit, backward="true"))
        assert all(len(page) <= limit for page in backward)
        assert [it for page in backward for it in page] == forward[::-1], (where, limit)


def test_a_page_of_large_events_has_the_newest(cluster):
    topic, client = cluster.topic(4), quipu.Client(cluster.urls)
    for number in range(12):
        client.append(topic, quipu.NewEvent(f"{number}", "x" * 1_000_000), key=f"{number}")
    read = [[int(it["type"]) for it in page] for page in pages(cluster, topic, backward="true")]
    assert max(map(len, read)) <= 5
    assert [number for page in read for number in page] == list(range(11, -1, -1))


@pytest.mark.parametrize(("call", "query"), [("follow", {}), ("events", {"wait_ms": 1})])
def test_a_backward_read_does_not_wait(cluster, call, query):
    response = cluster.send("GET", f"topics/{cluster.topic(1)}/{call}", backward="true", **query)
    assert response.status == 400
