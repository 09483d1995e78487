"""Dead letters through the nodes' API: seeks, crashes, erasures, permissions, and operators."""

import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor

import pytest
import quipu
from quipu import NewEvent

from cluster import ROOT, until
from drivers import java

pytestmark = pytest.mark.filterwarnings("ignore::quipu.QuipuWarning")

# Handlers of the group that has its topic's name, which kill their process at the event 3.
PYTHON = """
import os, sys, quipu
quipu.Client().process(sys.argv[1], lambda event: event.data == 3 and os.kill(os.getpid(), 9),
    group=sys.argv[1], name="w", attempts=2)
"""
JAVASCRIPT = f"""
import * as quipu from "{(ROOT / "client/typescript/dist/src/index.js").as_uri()}";
const options = {{ group: process.argv[1], name: "w", attempts: 2 }};
await new quipu.Client().process(options.group, options,
    (event) => event.data === 3 && process.kill(process.pid, "SIGKILL"));
"""
# Handlers that wait for the file that their event names.
PYTHON_WAITING = sys.executable, "-c", """
import os, sys, time, quipu
def handle(event):
    print("waiting", flush=True)
    while not os.path.exists(event.data):
        time.sleep(0.01)
quipu.Client().process(sys.argv[1], handle, group=sys.argv[1], name="w")
"""  # fmt: skip
JAVASCRIPT_WAITING = "node", "--input-type=module", "-e", f"""
import {{ existsSync }} from "node:fs";
import * as quipu from "{(ROOT / "client/typescript/dist/src/index.js").as_uri()}";
await new quipu.Client().process(process.argv[1], {{ group: process.argv[1], name: "w" }},
    async (event) => {{
        console.log("waiting");
        while (!existsSync(event.data)) await new Promise((wake) => setTimeout(wake, 10));
    }});
"""  # fmt: skip
# Consumers that print events, run a shell command at the event 2, and end at the event 3.
PYTHON_CONSUMER = sys.executable, "-c", """
import os, sys, quipu
for event in quipu.Consumer(quipu.Client(), sys.argv[1], group=sys.argv[1]):
    print(event.data)
    event.data == 2 and os.system(sys.argv[2])
    event.data == 3 and sys.exit()
"""  # fmt: skip
JAVASCRIPT_CONSUMER = "node", "--input-type=module", "-e", f"""
import {{ execSync }} from "node:child_process";
import * as quipu from "{(ROOT / "client/typescript/dist/src/index.js").as_uri()}";
await new quipu.Client().consume(process.argv[1], {{ group: process.argv[1] }}, (event) => {{
    console.log(String(event.data));
    event.data === 2 && execSync(process.argv[2]);
    event.data === 3 && process.exit();
}});
"""  # fmt: skip
COMMAND = 'quipu consume "$0" -g "$0" -q --session 5s --attempts 2 --exec "$1"'


def data(events):
    return [event["data"] for event in events]


def letters(cluster, group, **options):
    page = cluster.call("GET", f"groups/{group}/dead-letters", **options)
    return [(it["event"]["data"], it["status"], it["attempts"]) for it in page["letters"]]


def append(cluster, topic, **keys):
    events = [NewEvent("t", it, subject=key) for key, numbers in keys.items() for it in numbers]
    quipu.Client(cluster.urls).append(topic, events)


def fail(cluster, topic, pattern="."):
    command = f"! grep -q {pattern} || exit 65"
    cluster.quipu("consume", topic, "-g", topic, "-q", "--idle-exit", "3s", "--exec", command)


@pytest.mark.parametrize("command", [["seek", "--to", "earliest", "--topic"], ["rm", "--yes"]])
def test_a_group_that_begins_again_gets_each_event_once_and_in_order(cluster, connect, command):
    client, topic = connect(), cluster.topic(1)
    append(cluster, topic, a=[1, 2, 3, 4], b=[5])
    fail(cluster, topic, "2")
    assert letters(cluster, topic) == [(2, "failed", 1), (3, "waiting", 0), (4, "waiting", 0)]
    cluster.quipu("group", command[0], topic, *command[1:], *[topic] * (command[0] == "seek"))
    handled = data(client.process(topic, 5, [], group=topic))
    assert ([it for it in handled if it < 5], len(handled)) == ([1, 2, 3, 4], 5)
    assert letters(cluster, topic) == []


@pytest.mark.parametrize("removal", ["trim", "compaction"])
def test_a_seek_handles_a_letter_whose_event_is_gone(cluster, connect, removal):
    client, topic = connect(), cluster.topic(1)
    append(cluster, topic, a=[1, 2])
    fail(cluster, topic, "1")
    if removal == "trim":
        cluster.quipu("partition", "trim", topic, 0, "--before", 1, "--yes")
    else:
        cluster.quipu("topic", "set", topic, "cleanup.policy=compact", "max.compaction.lag.ms=1")
        until(lambda: cluster.quipu("read", topic, "-f", "%o") == "1")
    cluster.quipu("group", "seek", topic, "--to", "earliest", "--topic", topic)
    assert data(client.process(topic, 2, [], group=topic)) == [1, 2]
    assert letters(cluster, topic) == []


def test_a_handler_begins_only_when_the_turns_of_its_letters_are_stored(cluster, connect):
    client, topic = connect(), cluster.topic(1)
    append(cluster, topic, a=[1, 2])
    fail(cluster, topic, "1")
    cluster.quipu("group", "seek", topic, "--to", "earliest", "--topic", topic)
    cluster.quipu("topic", "set", f"{topic}.dead-letters", "max.message.bytes=1")
    own = {"name": topic, "id": cluster.call("GET", f"topics/{topic}")["id"]}

    def begin(position):
        body = {"topic": own, "partitions": [{"partition": 0, "position": position}]}
        return cluster.send("POST", f"groups/{topic}/handler/begin", body)

    assert begin(2).status == 200
    assert begin(0).json()["code"] == "TIMED_OUT"
    with ThreadPoolExecutor() as threads:
        handled = threads.submit(client.process, topic, 2, [], group=topic)
        # Gives the handler time to be refused, so that it has to retry.
        time.sleep(2)
        cluster.quipu("topic", "set", f"{topic}.dead-letters", "max.message.bytes=1MiB")
        assert data(handled.result()) == [1, 2]


@pytest.mark.parametrize(
    "program", ["python", "javascript", "command", pytest.param("java", marks=pytest.mark.java)]
)
def test_an_event_that_kills_its_process_becomes_a_dead_letter_and_no_other_does(cluster, program):
    topic = cluster.topic(1)
    append(cluster, topic, a=[1], b=[2], huge=[3, 4], c=[5], d=[6])
    command = {
        "python": [sys.executable, "-c", PYTHON, topic],
        "javascript": ["node", "--input-type=module", "-e", JAVASCRIPT, topic],
        "java": [*java("Crasher"), topic],
        "command": ["sh", "-c", f"exec {COMMAND}", topic, "! grep -q 3 || kill -9 $PPID"],
    }[program]

    def is_done():
        group = cluster.send("GET", f"groups/{topic}").json()
        lags = [it["lag"] for it in group.get("partitions", [])]
        return lags == [0] and [it[1] for it in letters(cluster, topic)] == ["failed", "waiting"]

    def is_killed():
        with subprocess.Popen(command, cwd=cluster.folder, env=cluster.env) as member:
            try:
                until(lambda: member.poll() is not None or is_done())
                assert member.poll() in (None, -9)
                return member.poll() is not None
            finally:
                member.kill()

    def crashes():
        return next(count for count in range(10) if not is_killed())

    # Each move of the committed offset costs one more.
    assert crashes() in (3, 4, 5)
    assert letters(cluster, topic) == [(3, "failed", 2), (4, "waiting", 0)]
    cluster.call("POST", f"groups/{topic}/dead-letters/retry", {"all": True})
    assert crashes() == 2
    assert letters(cluster, topic) == [(3, "failed", 4), (4, "waiting", 0)]


def test_an_operator_pages_through_letters_and_retries_and_drops_them(cluster):
    topic = cluster.topic(1)
    path = f"groups/{topic}/dead-letters"
    append(cluster, topic, a=[0, 1], **{f"k{it}": [it] for it in range(2, 12)})
    fail(cluster, topic)
    pages = [cluster.call("GET", path, limit=5)]
    while cursor := pages[-1]["cursor"]:
        pages.append(cluster.call("GET", path, limit=5, cursor=cursor))
    assert [it["event"]["data"] for page in pages for it in page["letters"]] == list(range(12))
    assert pages[2]["counts"] == {"failed": 11, "waiting": 1, "retry": 0}

    origins = [f"{topic}/0:0", "unknown"]
    retried = cluster.call("POST", f"{path}/retry", {"origins": origins}, node=1)
    assert retried == {"count": 1, "missing": ["unknown"]}
    assert cluster.call("POST", f"{path}/drop", {"all": True}, node=2)["count"] == 10
    assert letters(cluster, topic) == [(0, "retry", 1), (1, "waiting", 0)]
    assert cluster.send("POST", f"{path}/drop", {}).status == 400
    assert cluster.send("GET", path, cursor="x").status == 400

    own = {"name": topic, "id": cluster.call("GET", f"topics/{topic}")["id"]}
    twice = {"topic": own, "partitions": [{"partition": 0, "position": 0}] * 2}
    assert cluster.send("POST", f"groups/{topic}/handler/begin", twice).status == 400

    cluster.quipu("topic", "rm", f"{topic}.dead-letters", "--yes")
    cluster.topic(1, f"{topic}.dead-letters")
    assert letters(cluster, topic) == []


def test_an_event_that_is_erased_during_its_call_gets_no_letter(cluster):
    client, topic = quipu.Client(cluster.urls), cluster.topic(1)
    append(cluster, topic, ada=[1], bob=[2])

    class Stop:
        calls = 0

        def is_set(self):
            return self.calls == 2

    def handle(event):
        if event.key == "ada":
            client.erase(topic, "ada")
        Stop.calls += 1
        raise quipu.PermanentError

    client.process(topic, handle, group=topic, stop=Stop())
    assert letters(cluster, topic) == [(2, "failed", 1)]


def test_an_event_that_is_trimmed_during_its_attempts_gets_its_letter(cluster, connect):
    client, topic = connect(), cluster.topic(1)
    append(cluster, topic, ada=[1, 2], bob=[3], eve=[4])

    def has_handled_others():
        offsets = cluster.send("GET", f"groups/{topic}/offsets").json().get("offsets", [])
        return any(it.get("metadata") for it in offsets)

    def trim_and_end():
        until(has_handled_others)
        cluster.quipu("partition", "trim", topic, 0, "--before", "end", "--yes")
        until(lambda: len(letters(cluster, topic)) == 2)
        append(cluster, topic, bob=[5])

    with ThreadPoolExecutor() as threads:
        trimmed = threads.submit(trim_and_end)
        client.process(topic, 3, [1], group=topic, attempts=2, backoff=8)
        trimmed.result()
    assert letters(cluster, topic) == [(1, "failed", 2), (2, "waiting", 0)]


def test_a_handler_waits_while_its_topic_is_deleted(cluster, connect):
    client, topic = connect(), cluster.topic(1)
    append(cluster, topic, ada=[1])

    def replace():
        until(lambda: cluster.send("GET", f"groups/{topic}/offsets").json().get("offsets"))
        cluster.quipu("topic", "rm", topic, "--yes")
        # Longer than the handler needs to notice.
        time.sleep(3)
        append(cluster, cluster.topic(1, topic), ada=[2, 3])

    with ThreadPoolExecutor() as threads:
        replaced = threads.submit(replace)
        assert data(client.process(topic, 2, [], group=topic))[-1] in (2, 3)
        replaced.result()


@pytest.mark.parametrize("program", [PYTHON_CONSUMER, JAVASCRIPT_CONSUMER], ids=["python", "js"])
def test_a_consumer_goes_on_when_its_commit_meets_a_new_topic(cluster, program):
    topic = cluster.topic(1)
    append(cluster, topic, ada=[1, 2])
    replace = f"quipu topic rm {topic} --yes && quipu topic create {topic} && quipu append {topic}"
    assert cluster.run(*program, topic, f"echo 3 | ({replace}) >&2").split() == ["1", "2", "3"]


def test_a_long_or_binary_key_waits_behind_its_letter(cluster, connect):
    client, topic = connect(), cluster.topic(1)
    keys = b"\x01" * 200_000, b"\xfe"
    lines = b"".join(b"%s:%d\n" % (keys[it % 2], it) for it in range(4)) + b"k:4\n"
    command = ["quipu", "append", topic, "-K", ":"]
    subprocess.run(command, input=lines, cwd=cluster.folder, env=cluster.env, check=True)
    options = {"group": topic, "attempts": 1, "at_once": 1}
    assert data(client.process(topic, 1, [0, 1], **options)) == [4]
    cluster.quipu("dead-letters", "retry", topic, "--all")
    handled = data(client.process(topic, 4, [], **options))
    assert sorted(handled, key=lambda it: it % 2) == [0, 2, 1, 3]


def test_letters_show_no_event_of_a_topic_that_their_reader_may_not_read(secure):
    topic = secure.topic(1)
    secure.quipu("append", topic, input="1\n")
    fail(secure, topic)
    secure.quipu("user", "add", "clerk", "--no-password")
    login = {"Authorization": f"Bearer {secure.quipu('token', 'add', 'clerk').strip()}"}
    path = f"groups/{topic}/dead-letters"
    assert secure.send("GET", path, None, login).status == 403
    secure.quipu("acl", "add", "clerk", "read", f"topic:{topic}.dead-letters")
    for denied in (path, f"topics/{topic}.dead-letters/events"):
        detail = secure.send("GET", denied, None, login).json()["detail"]
        assert f"may not read topic:{topic}, of whose events" in detail
    # As in a topic of an earlier release.
    secure.quipu("topic", "set", f"{topic}.dead-letters", "copies.of=")
    [letter] = secure.call("GET", path, None, login)["letters"]
    assert (letter["status"], letter["event"]) == ("failed", None)
    assert secure.send("POST", f"{path}/drop", {"all": True}, login).status == 403
    secure.quipu("acl", "add", "clerk", "read", f"topic:{topic}")
    assert letters(secure, topic, headers=login) == [(1, "failed", 1)]


@pytest.mark.parametrize("handler", [PYTHON_WAITING, JAVASCRIPT_WAITING], ids=["py", "ts"])
def test_a_partition_whose_group_is_ahead_holds_up_no_commit_of_another(cluster, handler, tmp_path):
    topic, go = cluster.topic(2, keys=None), tmp_path / "go"
    for partition, file in [(0, go), (0, tmp_path / "never"), (1, go)]:
        cluster.quipu("append", topic, "-p", partition, "--key", "k", input=f'"{file}"\n')

    def offsets():
        return [it["offset"] for it in cluster.call("GET", f"groups/{topic}/offsets")["offsets"]]

    with subprocess.Popen([*handler, topic], env=cluster.env, stdout=subprocess.PIPE) as process:
        try:
            # One line for each partition, which two threads may mix.
            assert process.stdout.read(2 * len("waiting\n"))
            # As a poll does that finds only erased events.
            commit = cluster.call("POST", f"groups/{topic}/members/w/poll", {"topic": topic})
            ahead = {"offsets": [{"topic": topic, "partition": 0, "offset": 2}]}
            cluster.call("POST", f"groups/{topic}/commit", commit["commit"] | ahead)
            go.touch()
            until(lambda: offsets() == [2, 1], 20)
        finally:
            process.kill()
