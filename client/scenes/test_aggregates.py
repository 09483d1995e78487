"""Decisions over several aggregates, the cache and snapshots: in all clients, on real nodes."""

import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import nullcontext
from dataclasses import dataclass, replace
from datetime import UTC, datetime
from operator import iadd

import pytest
import quipu
from quipu import NewEvent, Part

from cluster import until
from test_clients import data, javascript, numbers

HOWS = ["load", "execute", "decide"]
SNAPSHOTS = {"name": "v1", "every": 10}


def last_data(_, event):
    return event.data


def test_transfers_keep_their_limits_while_a_node_is_killed(cluster, connect):
    accounts, limits, client = cluster.topic(4), cluster.topic(1), quipu.Client(cluster.urls)
    names = "abcd"
    client.append(accounts, [NewEvent("opened", 30, subject=name) for name in names])
    client.append(limits, NewEvent("set", 50), key="limit")

    def write(writer, first):
        payers = [(names[(first + at) % 4], names[(first + 2 * at + 1) % 4]) for at in range(24)]
        return sum(writer.transfer(accounts, limits, a, b, 10) for a, b in payers if a != b)

    with ThreadPoolExecutor() as threads:
        written = [threads.submit(write, connect(), first) for first in range(4)]
        until(lambda: client.load(accounts, "a").version > 3)
        with cluster.killed(0):
            count = sum(writer.result(120) for writer in written)
    histories = [[event.data for event in client.load(accounts, name).events] for name in names]
    assert sum(map(len, histories)) == 4 + 2 * count and sum(map(sum, histories)) == 120
    assert all(0 <= sum(it[:end]) <= 50 for it in histories for end in range(len(it) + 1))


@pytest.mark.parametrize("result", ["append", "nothing", "refuse"])
def test_a_decision_does_not_count_if_an_aggregate_that_it_only_reads_has_changed(cluster, result):
    client, seen = quipu.Client(cluster.urls), []
    topics = [cluster.topic(1) for _ in range(4)]
    limits, orders = (quipu.Repository(client, topic, 0, last_data) for topic in topics[:2])

    def command(decision):
        seen.append(decision.load(limits, "k"))
        if len(seen) == 1:
            client.append(topics[0], NewEvent("t", 7), key="k")
        decision.load(orders, "k")
        if result == "refuse":
            raise LookupError
        decision.append(orders, "k", [NewEvent("t", seen[-1])] * (result == "append"))

    with pytest.raises(LookupError) if result == "refuse" else nullcontext():
        client.decide(command)
    seen_by_javascript = javascript(
        cluster,
        f"""const [result, seen] = ["{result}", []];
        const [limits, orders] = {topics[2:]}.map(
            (topic) => new quipu.Repository(client, topic, () => 0, (_, event) => event.data));
        await client.decide(async (decision) => {{
            if (seen.push(await decision.load(limits, "k")) === 1) {{
                await client.append(limits.topic, {{ type: "t", data: 7 }}, {{ key: "k" }});
            }}
            await decision.load(orders, "k");
            if (result === "refuse") throw new RangeError();
            const event = {{ type: "t", data: seen.at(-1) }};
            if (result === "append") decision.append(orders, "k", event);
        }}).catch((error) => seen.push(error.name));
        console.log(JSON.stringify(seen));""",
    )
    assert seen == [0, 7] and seen_by_javascript == seen + ["RangeError"] * (result == "refuse")
    for topic in topics[1::2]:
        assert [event.data for event in client.read(topic)] == [7] * (result == "append")


@pytest.mark.parametrize("how", ["execute", "decide"])
def test_a_command_runs_again_each_time_that_its_topic_is_created_again(cluster, how):
    client, seen = quipu.Client(cluster.urls), []
    topics = [cluster.topic(1) for _ in range(2)]
    balances = quipu.Repository(client, topics[0], 0, last_data)

    def replace_topic(topic, balance):
        cluster.quipu("topic", "rm", topic, "--yes")
        client.append(cluster.topic(1, topic), NewEvent("t", balance), key="k")

    def command(balance):
        seen.append(balance)
        if balance < 3:
            replace_topic(topics[0], balance + 1)
        return [NewEvent("t", -balance)]

    def replace_when_asked():
        for balance in (1, 2):
            until(lambda balance=balance: client.load(topics[0], "asked").version == balance)
            replace_topic(topics[1], balance + 1)
            client.append(topics[0], NewEvent("t"), key="done")

    for topic in topics:
        client.append(topic, NewEvent("t", 1), key="k")
    if how == "execute":
        balances.execute("k", command)
    else:
        client.decide(lambda it: it.append(balances, "k", command(it.load(balances, "k"))))
    with ThreadPoolExecutor() as threads:
        replaced = threads.submit(replace_when_asked)
        seen_by_javascript = javascript(
            cluster,
            f"""const [how, [signals, topic], seen] = ["{how}", {topics}, []];
            const balances = new quipu.Repository(client, topic, () => 0, (_, it) => it.data);
            async function command(balance) {{
                if (seen.push(balance) < 3) {{
                    await client.append(signals, {{ type: "t" }}, {{ key: "asked" }});
                    while ((await client.load(signals, "done")).version < seen.length);
                }}
                return [{{ type: "t", data: -balance }}];
            }}
            const decide = async (it) =>
                it.append(balances, "k", await command(await it.load(balances, "k")));
            await (how === "execute" ? balances.execute("k", command) : client.decide(decide));
            console.log(JSON.stringify(seen));""",
        )
        replaced.result()
    assert seen == seen_by_javascript == [1, 2, 3]
    for topic in topics:
        assert [event.data for event in client.load(topic, "k").events] == [3, -3]


def test_a_decision_runs_again_if_its_topic_is_created_again_during_its_append(cluster):
    client, topic = quipu.Client(cluster.urls), cluster.topic(1)
    client.append(topic, NewEvent("t", 1), key="k")

    class Replaced(quipu.Repository):
        def _refuse_an_id_twice(self, events):
            """Is the last step before the append."""
            if events[0]["data"] == -1:
                cluster.quipu("topic", "rm", topic, "--yes")
                client.append(cluster.topic(1, topic), NewEvent("t", 2), key="k")
            yield from ()

    balances = Replaced(client, topic, 0, last_data)
    client.decide(lambda it: it.append(balances, "k", NewEvent("t", -it.load(balances, "k"))))
    assert [event.data for event in client.load(topic, "k").events] == [2, -2]
    javascript(
        cluster,
        f"""const balances = new quipu.Repository(client, "{topic}", () => 0, (_, it) => it.data);
        balances.refuseAnIdTwice = async ([{{ data }}]) => {{
            if (data !== 2) return;
            await client.transport.call("DELETE", "/v1/topics/{topic}");
            await client.createTopic("{topic}", {{ settings: {{ keys: "indexed" }} }});
            const events = [4, 5].map((data) => ({{ type: "t", data }}));
            await client.append("{topic}", events, {{ key: "k" }});
        }};
        await client.decide(async (it) =>
            it.append(balances, "k", {{ type: "t", data: -(await it.load(balances, "k")) }}));
        console.log(0);""",
    )
    assert [event.data for event in client.load(topic, "k").events] == [4, 5, -5]


def test_a_state_may_be_the_data_of_an_event_and_change_in_place(cluster):
    client, topic = quipu.Client(cluster.urls, timeout=5), cluster.topic(1)
    client.append(topic, [NewEvent("t", [number]) for number in (1, 2)], key="k")
    lists = quipu.Repository(client, topic, [], lambda all, it: iadd(all or it.data, [0]))
    assert client.decide(lambda it: [it.load(lists, key) for key in "kl"]) == [[1, 0, 0], []]
    assert javascript(
        cluster,
        f"""const evolve = (all, it) => ((all ??= it.data).push(0), all);
        const lists = new quipu.Repository(client, "{topic}", () => null, evolve);
        const command = async (it) => [await it.load(lists, "k"), await it.load(lists, "l")];
        console.log(JSON.stringify(await client.decide(command)));""",
    ) == [[1, 0, 0], None]


def test_a_repeated_decision_is_stored_once_and_the_ids_of_another_key_are_refused(cluster):
    client, topic = quipu.Client(cluster.urls), cluster.topic(1, ids="unique")
    orders = quipu.Repository(client, topic, 0, last_data)

    def command(decision, key):
        decision.append(orders, key, NewEvent("t", decision.load(orders, key), id="1"))

    client.decide(command, "a")
    client.decide(command, "a")
    with pytest.raises(quipu.DuplicateIdError):
        client.decide(command, "b")
    assert [event.key for event in client.read(topic)] == ["a"]


@pytest.mark.parametrize("how", HOWS)
def test_a_cached_state_costs_only_the_new_events_and_nobody_can_damage_it(cluster, connect, how):
    client, topic = connect(), cluster.topic()
    client.append(topic, numbers(1500), key="k")
    first = client.collect(topic, "k", how, cache=2)
    assert first == {"state": list(range(1500)), "evolved": 1500}
    for _ in range(2):
        client.append(topic, NewEvent("t", "other"), key="k")
        stored = data(client.load(topic, "k")["events"])
        evolved = 1 if how == "load" else 2
        assert client.collect(topic, "k", how, cache=2) == {"state": stored, "evolved": evolved}


def test_the_cache_drops_the_state_that_was_used_longest_ago(cluster, connect):
    client, topic = connect(), cluster.topic()
    client.append(topic, [NewEvent("t", subject=key) for key in "abc"])
    evolved = [client.collect(topic, key, "load", cache=2)["evolved"] for key in "abacab"]
    assert evolved == [1, 1, 0, 1, 0, 1]


@pytest.mark.parametrize("how", HOWS)
@pytest.mark.parametrize("options", [{"cache": 9}, {"snapshots": SNAPSHOTS}])
def test_no_kept_state_outlives_an_erasure_or_its_topic(cluster, connect, how, options):
    client, topic, time = connect(), cluster.topic(1), datetime(2020, 1, 1, tzinfo=UTC)
    same = [NewEvent("t", number, id=str(number), time=time) for number in range(10)]

    def collect(events):
        client.append(topic, events, key="k")
        stored = data(client.load(topic, "k")["events"])
        assert client.collect(topic, "k", how, **options)["state"] == stored

    collect([NewEvent("t", "first life"), *same])
    cluster.quipu("topic", "rm", topic, "--yes")
    cluster.topic(1, topic)
    # The state's last event is the same again, at the same version.
    collect([NewEvent("t", "second life"), *same])
    client.collect(topic, "k", "load", **options)
    client.erase(topic, "k")
    collect(NewEvent("t", "after the erasure"))


def test_a_retry_after_a_conflict_notices_an_erasure_of_just_the_loaded_events(cluster):
    client, topic, seen = quipu.Client(cluster.urls), cluster.topic(1), []
    client.append(topic, NewEvent("t", "secret"), key="k")

    def decide(state):
        seen.append(state)
        if len(seen) == 2:
            client.erase(topic, "k")
        if len(seen) <= 2:
            client.append(topic, NewEvent("t", len(seen)), key="k")
        return [NewEvent("t")]

    lists = quipu.Repository(client, topic, [], lambda state, event: [*state, event.data])
    lists.execute("k", decide)
    assert seen == [["secret"], ["secret", 1], [2]]


def test_another_process_goes_on_from_a_snapshot_until_its_key_is_erased(cluster, connect):
    client, topic = connect(), cluster.topic()
    client.append(topic, numbers(25), key="k")
    assert client.collect(topic, "k", "execute", snapshots=SNAPSHOTS)["evolved"] == 25
    later = connect().collect(topic, "k", "load", snapshots=SNAPSHOTS)
    assert later == {"state": [*range(25), "+"], "evolved": 1}
    assert client.collect(topic, "k", "load", snapshots={"name": "v2"})["evolved"] == 26
    assert len(client.read(f"{topic}.snapshots")) == 1
    client.erase(topic, "k")
    assert client.read(f"{topic}.snapshots") == []


def test_a_snapshot_that_an_erasure_has_overtaken_is_erased_too(cluster):
    client, topic = quipu.Client(cluster.urls), cluster.topic(1)
    client.append(topic, NewEvent("t", "secret"), key="k")

    def evolve(_, event):
        client.erase(topic, "k")
        return event.data

    quipu.Repository(client, topic, "", evolve, snapshots=quipu.Snapshots("v1", every=1)).load("k")
    assert list(client.read(f"{topic}.snapshots")) == []
    cluster.quipu("append", topic, "-K", ":", input="j:secret\n")
    left = javascript(
        cluster,
        f"""const options = {{ snapshots: {{ name: "v1", every: 1 }} }};
        const states = new quipu.Repository(client, "{topic}", () => 0, () => 1, options);
        await states.execute("j", () => client.erase("{topic}", "j").then(() => [{{ type: "t" }}]));
        console.log(JSON.stringify((await client.page("{topic}.snapshots")).events));""",
    )
    assert left == []


def test_a_key_has_last_events_and_a_topic_lists_its_keys(cluster, connect):
    client, topic = connect(), cluster.topic()
    client.append(topic, [NewEvent("t", subject=f"k{number}") for number in range(1200)])
    client.append(topic, numbers(5), key=b"\xff")
    assert data(client.last(topic, b"\xff")) == [4]
    assert data(client.last(topic, b"\xff", count=9)) == [0, 1, 2, 3, 4]
    assert client.last(topic, "nobody") == []
    listed = {it["key"]: it["version"] for it in client.keys(topic)}
    assert listed == {f"k{number}": 1 for number in range(1200)} | {b"\xff": 5}
    client.erase(topic, b"\xff")
    client.append(topic, NewEvent("t", 5), key=b"\xff")
    assert data(client.last(topic, b"\xff", count=3)) == [5]


def test_what_a_handler_appends_names_its_event_as_the_cause(cluster):
    client, stop = quipu.Client(cluster.urls), threading.Event()
    asked, done = cluster.topic(1), cluster.topic(1)
    with quipu.caused_by("request-1"):
        client.append_atomic(Part(asked, NewEvent("t", id="asked")))
    states = quipu.Repository(client, done, 0, last_data)

    def handle(_):
        states.execute("k", lambda _: [NewEvent("t")])
        stop.set()

    client.process(asked, handle, group=asked, stop=stop)
    javascript(
        cluster,
        f"""for (const call of ["process", "consume"]) {{
            const stop = new AbortController();
            const options = {{ group: call + "{asked}", signal: stop.signal }};
            await client[call]("{asked}", options, async () => {{
                await client.describeTopic("{done}");
                await client.append("{done}", {{ type: "t" }});
                stop.abort();
            }});
        }}
        await client.append("{done}", {{ type: "t" }});
        console.log(0);""",
    )
    client.append(done, NewEvent("t"))
    links = [(event.causation_id, event.correlation_id) for event in client.read(done)]
    assert links == [("asked", "request-1")] * 3 + [(None, None)] * 2


@pytest.mark.parametrize("language", ["python", "typescript"])
def test_a_copy_keeps_its_attributes_and_is_not_upcast_again(cluster, language):
    @dataclass
    class Fee:
        cents: int

    old, new, plain = cluster.topic(1), cluster.topic(1), quipu.Client(cluster.urls)
    upcasts = {"fee": [lambda data: {"cents": data["cents"] * 100}]}
    typed = quipu.Client(cluster.urls, types=quipu.EventTypes({"fee": Fee}, upcasts=upcasts))
    with quipu.caused_by("request-1"):
        plain.append(old, NewEvent("fee", {"cents": 2}, extensions={"tenant": "a"}), key="k")
        typed.append(old, [Fee(250), NewEvent("scan", b"\xff", time=datetime.now(UTC))], key="k")
    if language == "python":
        for reader in plain, typed:
            plain.append(new, list(map(quipu.copy_of, reader.read(old))), key="k")
    else:
        copy = f"""const upcasts = {{ fee: [(it) => ({{ cents: it.cents * 100 }})] }};
            const types = quipu.eventTypes({{ fee: {{ cents: Number }} }}, {{ upcasts }});
            for (const reader of [client, new quipu.Client(undefined, {{ types }})])
              for await (const event of reader.read("{old}"))
                await client.append("{new}", quipu.copyOf(event), {{ key: "k" }});
            console.log(1);"""
        javascript(cluster, copy)

    def attributes(topic):
        place = {"topic": "", "offset": 0, "version": 0, "position": "", "appended_at": None}
        return [replace(it, **place) for it in typed.read(topic)]

    assert [it.data for it in typed.read(old)] == [Fee(200), Fee(250), b"\xff"]
    assert attributes(new) == attributes(old) * 2
