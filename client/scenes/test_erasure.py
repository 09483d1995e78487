"""An erasure and the copies that Quipu has made: letters, rules' states, rejections, snapshots."""

import json
import signal
import subprocess
from contextlib import contextmanager

import pytest
import quipu
from quipu import NewEvent

from cluster import BIN, until

RULES = """
name = "{0}"
[rules.greet]
from = "{0}"
to = "{0}-out"
data = "data.missing"
[rules.count]
from = "{0}"
fold = "sum += data.n"
when = "state.sum >= 10"
to = "{0}-out"
[rules.confirm]
from = "{0}"
by = "data.n"
after = "true"
expect = "false"
within = "7d"
to = "{0}-out"
"""


def append(cluster, topic, key, n):
    event = NewEvent("t", {"n": n, "street": f"street-of-{key}-{topic}"}, subject=key)
    quipu.Client(cluster.urls).append(topic, event)


def keys_in(cluster, topic, of):
    text = cluster.quipu("read", topic)
    return [key for key in ("ada", "bob") if f"street-of-{key}-{of}" in text]


def erase(cluster, topic, key, *flags):
    return cluster.lines("erase", topic, "--key", key, "--yes", *flags)[0]


def fail(cluster, *topics):
    options = "-g", topics[0], "-q", "--idle-exit", "3s", "--exec", "exit 65"
    for topic in topics:
        cluster.quipu("consume", topic, *options)


@contextmanager
def running(cluster, topic, rules=RULES):
    (file := cluster.folder / f"{topic}.toml").write_text(rules.format(topic))
    command = [BIN / "quipu", "run", file, "--instance", "only"]
    with subprocess.Popen(command, cwd=cluster.folder, env=cluster.env) as runner:
        try:
            yield runner
            assert runner.poll() is None
        finally:
            runner.kill()


def has_applied(cluster, topic, rule):
    group = cluster.send("GET", f"groups/{topic}.{rule}").json()
    return [it["lag"] for it in group.get("partitions", [])] == [0]


def test_letters_of_the_key_leave_reads_and_files_and_those_of_other_topics_stay(cluster):
    people, orders = cluster.topic(1), cluster.topic(1)
    for topic, key in [(people, "ada"), (people, "ada"), (people, "bob"), (orders, "ada")]:
        append(cluster, topic, key, 1)
    fail(cluster, people, orders)
    letters = f"{people}.dead-letters"
    cluster.quipu("dead-letters", "drop", people, f"{people}/0:0")
    assert cluster.call("GET", f"groups/{people}/dead-letters")["counts"]["waiting"] == 1

    assert erase(cluster, people, "ada")["copies"] == [letters]
    assert [keys_in(cluster, letters, of) for of in (people, orders)] == [["bob"], ["ada"]]
    counts = {"failed": 2, "waiting": 0, "retry": 0}
    until(lambda: cluster.call("GET", f"groups/{people}/dead-letters")["counts"] == counts)
    erase(cluster, people, "ada", "--now")
    search = ["grep", "-rl", f"street-of-ada-{people}", cluster.folder / ".quipu"]
    assert subprocess.run(search, capture_output=True, text=True).stdout == ""


def test_a_running_handler_writes_no_letter_of_an_erased_event_and_goes_on_with_its_key(cluster):
    topic = cluster.topic(1)
    append(cluster, topic, "ada", 1)
    erases = f"quipu erase {topic} --key ada --yes; echo 2 | quipu append {topic} --key ada"
    handler = f"if grep -q street; then ({erases}) >&2; exit 65; fi; echo handled"
    options = "-g", topic, "-q", "--idle-exit", "6s", "--exec", handler
    assert cluster.quipu("consume", topic, *options) == "handled\n"
    assert keys_in(cluster, f"{topic}.dead-letters", topic) == []


@pytest.mark.parametrize("flags", [["--now"], []])
def test_the_erasure_of_a_late_copy_hurries_if_that_of_its_original_does(cluster, flags):
    topic = cluster.topic(1)
    append(cluster, topic, "ada", 1)
    fail(cluster, topic)
    erase(cluster, topic, "ada", *flags)
    # As the writer of a letter does, if its write has overtaken the erasure.
    late = erase(cluster, f"{topic}.dead-letters", f"{topic}/0:1")["id"]
    erase(cluster, cluster.topic(1), "bob", "--now")

    def is_done():
        erasures = cluster.call("GET", "integrity")["erasures"]
        return any(it["done_ms"] for it in erasures if it["id"] == late)

    assert until(is_done) if flags else not is_done()


# The test reads the outputs while the rule commits them.
@pytest.mark.filterwarnings("ignore:an open transaction holds")
@pytest.mark.parametrize("is_running", [True, False])
def test_a_rule_forgets_the_key_and_begins_it_anew(cluster, is_running):
    topic = cluster.topic(1)
    out, holders = cluster.topic(1, f"{topic}-out"), [f"{topic}.rejected", f"{topic}.state"]
    append(cluster, topic, "ada", 6)
    append(cluster, topic, "bob", 7)

    def erase_and_return():
        erased = erase(cluster, topic, "ada")
        assert erased["copies"] == holders
        assert any("keep their outputs" in it for it in erased["unreached"])
        assert [keys_in(cluster, it, topic) for it in holders] == [["bob"], ["bob"]]
        append(cluster, topic, "ada", 5)
        append(cluster, topic, "bob", 3)
        append(cluster, topic, "ada", 9)

    def sums():
        return [(it.key, it.data["sum"]) for it in quipu.Client(cluster.urls).read(out)]

    with running(cluster, topic):
        until(lambda: all(has_applied(cluster, topic, it) for it in ("greet", "count", "confirm")))
        assert [keys_in(cluster, it, topic) for it in holders] == [["ada", "bob"]] * 2
        if is_running:
            erase_and_return()
            until(lambda: len(sums()) == 2)
    if not is_running:
        erase_and_return()
        with running(cluster, topic):
            until(lambda: len(sums()) == 2)
    assert sums() == [("bob", 10), ("ada", 14)]


def test_a_running_rule_leaves_no_tombstone_with_the_key(cluster):
    topic = cluster.topic(1)
    cluster.topic(1, f"{topic}-out")
    append(cluster, topic, "ada", 1)
    with running(cluster, topic):
        until(lambda: has_applied(cluster, topic, "count"))
        # Each of these follows a question for erasures, so ada's commit is no longer recent.
        for n in (2, 3, 4):
            append(cluster, topic, "bob", n)
            until(lambda: has_applied(cluster, topic, "count"))
        erase(cluster, topic, "ada")
        append(cluster, topic, "bob", 5)
        until(lambda: has_applied(cluster, topic, "count"))
    keys = cluster.quipu("read", f"{topic}.state", "-f", "%k\n").split()
    assert {it for it in keys if it.startswith("count")} == {"count/0/bob"}


def test_a_snapshot_is_erased_with_its_events(cluster):
    topic, snapshots = cluster.topic(1), cluster.topic(1)
    quipu.Client(cluster.urls).append(topic, [NewEvent("t", {"n": 0})] * 100, key="ada")
    append(cluster, topic, "ada", 1)

    def state():
        return cluster.quipu("state", topic, "--key", "ada", "--snapshots", snapshots)

    assert "street-of-ada" in state()
    assert keys_in(cluster, snapshots, topic) == ["ada"]
    assert erase(cluster, topic, "ada")["copies"] == [snapshots]
    assert keys_in(cluster, snapshots, topic) == []
    assert "street-of-ada" not in state()


def test_an_erasure_names_a_topic_of_letters_that_does_not_say_whose_they_are(cluster):
    topic = cluster.topic(1)
    append(cluster, topic, "ada", 1)
    fail(cluster, topic)
    letters = f"{topic}.dead-letters"
    cluster.quipu("topic", "set", letters, "copies.of=")
    erased = erase(cluster, topic, "ada")
    assert (erased["copies"], keys_in(cluster, letters, topic)) == ([], ["ada"])
    assert f"topic {letters} may have copies, but lacks copies.of" in erased["unreached"]
    cluster.quipu("topic", "set", letters, f"copies.of+={topic}")
    erase(cluster, topic, "ada")
    assert keys_in(cluster, letters, topic) == []


@pytest.mark.parametrize("flags", [[], ["--now"]])
def test_an_erased_key_is_a_new_aggregate(cluster, connect, flags):
    client, topic = connect(), cluster.topic(1)
    assert [client.increment(topic, "ada") for _ in range(2)] == [1, 2]
    erase(cluster, topic, "ada", *flags)
    assert client.load(topic, "ada") == {"events": [], "version": 2}
    assert client.increment(topic, "ada") == 3
    assert [(it["version"], it["data"]) for it in client.load(topic, "ada")["events"]] == [(3, 1)]
    assert cluster.quipu("read", topic, "--key", "ada", "-f", "%v:%s") == "3:1"
    history = cluster.call("GET", f"topics/{topic}/keys/ada/history")
    assert '"version": 3' in json.dumps(history)
    assert cluster.send("GET", f"topics/{topic}/keys/ada/diff", from_=0).status == 200
    assert cluster.send("GET", f"topics/{topic}/keys/ada/diff", from_=1).status == 410
    with pytest.raises(quipu.QuipuError, match="erased up to version 2"):
        client.load(topic, "ada", after=1)


@pytest.mark.parametrize("removal", ["trim", "compaction"])
def test_events_that_are_gone_for_another_reason_are_no_erasure(cluster, removal):
    client, topic = quipu.Client(cluster.urls), cluster.topic(1)
    for n in (1, 2):
        append(cluster, topic, "ada", n)
    erase(cluster, topic, "bob", "--now")
    if removal == "trim":
        cluster.quipu("partition", "trim", topic, 0, "--before", 1, "--yes")
    else:
        cluster.quipu("topic", "set", topic, "cleanup.policy=compact", "max.compaction.lag.ms=1")
        until(lambda: cluster.quipu("read", topic, "-f", "%o") == "1")
        cluster.quipu("topic", "set", topic, "cleanup.policy=delete")
    with pytest.raises(quipu.QuipuError, match="up to version 1 are gone"):
        client.load(topic, "ada")


def test_a_writer_can_not_lock_the_readers_of_its_topic_out(secure):
    topic, snapshots = secure.topic(1), secure.topic(1)
    secure.quipu("append", topic, "--key", "ada", input="{}\n" * 101)
    secure.quipu("user", "add", "writer", "--no-password")
    secure.quipu("acl", "add", "writer", "read", f"topic:{topic}")
    for operation in ("read", "write"):
        secure.quipu("acl", "add", "writer", operation, f"topic:{snapshots}")
    (token := secure.folder / "token").write_text(secure.quipu("token", "add", "writer"))
    state = f"quipu --token-file {token} state {topic} --key ada --snapshots {snapshots} 2>&1"
    assert f"erasures don't reach topic {snapshots}" in secure.run("sh", "-c", state)
    assert secure.quipu("read", snapshots, "-f", "%o") == "0"
    assert "copies.of" not in secure.quipu("topic", "describe", snapshots, "-o", "json")


@pytest.mark.filterwarnings("ignore:an open transaction holds")
@pytest.mark.parametrize("is_foreseen", [True, False])
@pytest.mark.parametrize("kind", ["", "after = 'true'\nexpect = 'false'\nwithin = '1s'"])
def test_a_refused_output_is_erased_if_its_commit_follows_the_erasure(cluster, kind, is_foreseen):
    client, topic = quipu.Client(cluster.urls), cluster.topic(1)
    # Small batches give each rejection a commit of its own.
    out = cluster.topic(1, f"{topic}-out", **{"max.batch.bytes": 2048})
    refuse = "topic", "set", out, "message.timestamp.before.max.ms=60000"
    keys = [f"key-{n:03}" for n in range(150)]
    lines = "\n".join(json.dumps({"k": key, "at": "2013-01-05T10:00:00Z"}) for key in keys)

    def rejected():
        return [event.key for event in client.read(f"{topic}.rejected")]

    if is_foreseen:
        cluster.quipu(*refuse)
    rules = "name = '{0}'\n[rules.r]\nfrom = '{0}'\nto = '{0}-out'\n" + kind
    with running(cluster, topic, rules) as runner:
        until(lambda: has_applied(cluster, topic, "r"))
        cluster.quipu(*refuse)
        cluster.quipu("append", topic, "--key-path=.k", "--time-path=.at", input=lines)
        until(rejected)
        runner.send_signal(signal.SIGSTOP)
        # The runner has fetched this key's event, and has not committed its rejection.
        erase(cluster, topic, keys.pop(len(rejected()) + 5))
        runner.send_signal(signal.SIGCONT)
        until(lambda: sorted(rejected()) == keys)
