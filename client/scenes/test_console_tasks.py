"""The tasks of an on-call day in the console, also with very long names and errors."""

import csv
import json
import re
import subprocess
from datetime import datetime

import pytest
import quipu
from playwright.sync_api import expect

from chromium import enter, link, review
from cluster import BIN, Cluster

LONG = "eu-central-1.payments.settlement-instructions." * 4 + "v2"
ERROR = "ConnectionError: https://billing.example/" + "x" * 300 + " refused the call" * 20
RULES = """name = "desk"
[rules.unpaid]
from = "bills"
after = 'type == "bill.sent"'
expect = 'type == "bill.paid"'
within = "1h"
to = "reminders"
[rules.notify]
from = "bills"
webhook = "http://127.0.0.1:1/hook?key=SECRET"
secret_env = "HOOK_SECRET"
backoff = "10ms"
"""


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    secret = "whsec_" + "A" * 32
    with Cluster(tmp_path_factory.mktemp("tasks"), HOOK_SECRET=secret) as cluster:
        yield cluster


def press(within, name):
    within.get_by_role("button", name=name, exact=True).first.press("Enter")


def row(page, text):
    return page.get_by_role("row").filter(has_text=text)


def test_a_topic_is_created_changed_and_given_partitions(cluster, page):
    page.goto(f"{cluster.urls[0]}/#/topics")
    link(page, "Create a topic")
    page.get_by_label("Name", exact=True).fill("made here")
    page.get_by_label("Keep events for").fill("7 days")
    enter(page, "Replicas", "3")
    expect(page.get_by_role("alert")).to_contain_text("INVALID")
    review(page, "create")
    page.get_by_label("Name", exact=True).fill("made-here")
    press(page, "Create")
    link(page, "Settings")
    expect(row(page, "retention.ms").first).to_contain_text("7 d")
    expect(row(page, "retention.bytes").first).to_contain_text("no limit")
    press(row(page, "retention.ms"), "Change")
    enter(page, "New value", "7")
    expect(page.get_by_role("alert")).to_contain_text("Give 7 a unit")
    warnings = []
    page.on("dialog", lambda dialog: (warnings.append(dialog.message), dialog.accept()))
    for name, shown, stored in [
        ("retention.bytes", "3 GiB", str(3 << 30)),
        ("retention.ms", "no limit", "-1"),
    ]:
        press(row(page, name), "Change")
        enter(page, "New value", shown)
        expect(row(page, name).first).to_contain_text(shown)
        assert cluster.call("GET", "topics/made-here")["settings"][name] == stored
    assert [it.split()[1] for it in warnings] == ["retention.bytes"], "only a shorter one deletes"
    link(page, "Partitions")
    page.get_by_label("Partitions in all").fill("4")
    enter(page.locator("section", has_text="Add partitions"), "to confirm", "made-here")
    expect(page.locator("tbody tr")).to_have_count(4)

    cluster.quipu("append", "made-here", "--partition", 2, input="a\nb\nc\n")
    trim = page.get_by_label("Delete old events")
    trim.get_by_label("Of partition").fill("2")
    trim.get_by_label("Before offset").fill("2")
    enter(trim, "to confirm", "made-here")
    expect(trim).to_contain_text("begins at offset 2")
    assert cluster.quipu("read", "made-here", "--format", "%s") == "c"
    with cluster.killed(2):
        expect(page.locator("tbody tr").first).to_contain_text("3 down")
        review(page, "partitions")


def test_one_partition_of_a_group_is_reset(cluster, page):
    topic = cluster.topic(2, keys=None)
    for partition in range(2):
        cluster.quipu("append", topic, "--partition", partition, input="a\nb\n")
    cluster.quipu("consume", topic, "--group", topic, "--idle-exit", "3s")
    page.goto(f"{cluster.urls[0]}/#/group?group={topic}")
    seek = page.get_by_label("Reset the offsets")
    seek.get_by_label("Partitions").fill("1")
    enter(seek, "Position", "earliest")
    enter(seek, "to confirm", topic)
    expect(seek).to_contain_text("were moved")
    offsets = cluster.call("GET", f"groups/{topic}/offsets")["offsets"]
    assert [it["offset"] for it in offsets] == [2, 0]


def test_events_of_several_topics_are_found_by_time_copied_and_exported(cluster, page):
    page.context.grant_permissions(["clipboard-read", "clipboard-write"])
    client, topics = cluster.client(), [cluster.topic(3, keys=None) for _ in range(2)]
    for number in range(60):
        event = {"specversion": "1.0", "id": f"e{number}", "source": "/", "type": "=1+1"}
        time = f"2026-03-01T10:{number:02}:00Z"
        client.append(topics[number % 2], event | {"data": number, "time": time}, key=f"k{number}")
    page.goto(f"{cluster.urls[0]}/#/topic?topic={topics[0]}")
    enter(page, "Also these topics", topics[1])
    data = page.locator("td .json")
    expect(data).to_have_text([str(number) for number in range(59, 9, -1)])
    press(page, "Copy")
    assert json.loads(page.evaluate("navigator.clipboard.readText()"))["id"] == "e59"
    with page.expect_download() as download:
        press(page, "Export CSV")
    rows = list(csv.DictReader(download.value.path().open(encoding="utf-8-sig")))
    assert [(it["type"], it["data"]) for it in rows] == [("'=1+1", f"{59 - n}") for n in range(60)]
    link(page, "Next page")
    expect(data).to_have_count(10)
    local = datetime.fromisoformat("2026-03-01T10:03:00Z").astimezone()
    enter(page, "Before this time", f"{local:%Y-%m-%dT%H:%M}")
    expect(data).to_have_text(["2", "1", "0"])
    page.get_by_label("Order").select_option("Oldest first")
    expect(data.first).to_have_text("3")
    enter(page, "Contains the text", "K5")
    expect(data).to_have_text(["5", *map(str, range(50, 60))])
    page.goto(f"{cluster.urls[0]}/#/topic?topic={topics[0]}")
    expect(data).to_have_count(30)
    enter(page, "a position", "@-1h")
    expect(data).to_have_text([str(number) for number in range(0, 60, 2)])

    link(page, "k4")
    expect(data).to_have_text(["4"])
    enter(page, "to confirm", "k4")
    expect(page.get_by_text("No events.")).to_be_visible()


def test_an_erased_key_shows_only_its_later_events(cluster, page):
    topic = cluster.topic(1)
    cluster.quipu("append", topic, "--key", "ada", input='{"name":"Ada"}\n' * 3)
    page.goto(f"{cluster.urls[0]}/#/key?topic={topic}&key=ada")
    expect(page.locator("main")).to_contain_text('name: "Ada"')
    enter(page, "to confirm", "ada")
    expect(page.locator("main")).to_contain_text("up to version 3 were erased")
    expect(page.locator("main")).not_to_contain_text('"Ada"')
    cluster.quipu("append", topic, "--key", "ada", input='{"name":"Bea"}\n')
    expect(page.locator("section", has_text="Timeline").locator("tbody tr")).to_contain_text(
        ["Bea"]
    )


def test_events_are_found_by_their_tags_and_a_tag_is_erased(cluster, page):
    page.goto(f"{cluster.urls[0]}/#/create")
    page.get_by_label("Index tags").check()
    page.get_by_label("Tags from the data").fill("student:.student")
    enter(page, "Name", "school")
    link(page, "Append")
    page.get_by_label("Tags").fill("course:math, term 1")
    page.get_by_label("Data").fill('{"student": "ada"}')
    enter(page, "Type", "booked")
    expect(page.get_by_role("status")).to_contain_text("at offset 0")
    others = [quipu.NewEvent("asked", {"student": it}, tags=["course:math"]) for it in range(60)]
    cluster.client().append("school", [*others, quipu.NewEvent("opened", tags=[LONG])])

    link(page, "Events")
    rows = page.locator("tbody tr")
    link(page, "course:math")
    expect(page.get_by_label("All of these tags")).to_have_value("course:math")
    expect(rows.first).to_contain_text("0:60")
    link(page, "Next page")
    expect(rows).to_have_count(11)
    page.get_by_label("Order").select_option("oldest")
    expect(rows.first).to_contain_text("0:0")
    link(page, "Next page")
    expect(rows.first).to_contain_text("0:50")
    page.get_by_label("All of these tags").fill("")
    enter(page, "One of these types", "booked, opened")
    expect(rows).to_have_count(2)
    review(page, "tags")
    enter(page, "All of these tags", "term 1, course:math")
    expect(rows).to_have_count(1)
    expect(page.get_by_text("Erase the tag")).to_have_count(0)
    link(page, "0:0")
    expect(page.get_by_text("Tags:", exact=True)).to_be_visible()
    link(page, "student:ada")
    expect(rows).to_have_count(1)
    expect(page.get_by_role("button", name="Erase")).to_be_disabled()
    review(page, "tag")
    enter(page, "to confirm", "student:ada")
    expect(page.get_by_text("No events.")).to_be_visible()
    assert len(cluster.client().query("school").events) == 61

    plain = cluster.topic(2, keys=None)
    cluster.client().append(plain, [quipu.NewEvent("t", tags=[it]) for it in ("a:1", "a:2")])
    page.goto(f"{cluster.urls[0]}/#/topic?topic={plain}")
    link(page, "a:1")
    link(page, "a filter")
    expect(rows).to_contain_text(["a:1"])
    expect(rows).to_have_count(1)


def test_long_names_long_errors_and_a_deep_trace_stay_in_sight(cluster, page):
    client, group = cluster.client(), LONG[:150]
    cluster.topic(1, LONG, events="indexed")
    for number in range(50):
        cause = {"causationid": f"step-{number - 1 - number % 7 // 6}"} if number else {}
        event = {"specversion": "1.0", "id": f"step-{number}", "source": "/", "type": LONG[:90]}
        client.append(LONG, event | cause | {"data": {"note": ERROR}}, key=f"{LONG}{number % 3}")
    consume = ["consume", LONG, "--group", group, "--idle-exit", "3s", "--attempts", "1"]
    cluster.quipu(*consume, "--exec", f"echo '{ERROR}' >&2; false")
    client.append(LONG, quipu.NewEvent("late"), key="k")

    page.goto(cluster.urls[0])
    expect(page.locator("h1")).to_contain_text("applications have stopped")
    expect(row(page, "Handler").first).to_contain_text(LONG[:150])
    expect(row(page, "Dead letters: 3")).to_be_visible()
    expect(row(page, "No members").filter(has_text=group)).to_contain_text("is 1, or")
    review(page, "stopped")
    link(page, "Topics")
    expect(row(page, LONG).get_by_role("cell").nth(3)).to_have_text("51")
    expect(row(page, LONG).get_by_role("link")).to_have_text([LONG, group])
    expect(row(page, ".dead-letters")).to_have_count(0)
    review(page, "topics")
    page.get_by_label("own topics").check()
    expect(row(page, ".dead-letters")).to_have_count(1)
    link(page, LONG)
    for tab in ["Events", "Keys", "Consumers"]:
        link(page, tab)
        expect(page.locator("tbody tr").first).to_be_visible()
        review(page, f"long-{tab.lower()}")
    link(page, "3 failed 47 waiting")
    expect(page.get_by_role("button", name="Retry", exact=True).first).to_be_in_viewport()
    review(page, "long-letters")
    link(page, f"{LONG}0")
    expect(page.get_by_text("Version 17 of 17")).to_be_visible()
    review(page, "long-key")
    for view in ["Dead letters", "Groups", group]:
        link(page, view)
        expect(page.locator("tbody tr").first).to_contain_text(group)
        review(page, f"long-{view[:4].lower()}")
    enter(page, "Event id", "step-0")
    expect(page.locator("tbody tr")).to_have_count(50)
    review(page, "long-trace")


def test_a_rule_shows_its_definition_deadlines_and_circuit(cluster, page):
    client = cluster.client()
    for name in ["bills", "reminders"]:
        cluster.topic(2, name)
    (cluster.folder / "desk.toml").write_text(RULES)
    page.goto(f"{cluster.urls[0]}/#/rules?group=desk&rule=unpaid")
    command = [BIN / "quipu", "run", "desk.toml"]
    with subprocess.Popen(command, cwd=cluster.folder, env=cluster.env) as runner:
        try:
            for number in range(40):
                client.append("bills", quipu.NewEvent("bill.sent"), key=f"bill-{number}")
            for number in range(2, 40):
                client.append("bills", quipu.NewEvent("bill.paid"), key=f"bill-{number}")
            expect(row(page, "within")).to_contain_text("1h")
            deadlines = page.locator("section", has_text="Open deadlines").get_by_role("link")
            expect(deadlines).to_have_text(["bill-0", "bill-1"])
            expect(row(page, "notify")).to_contain_text("circuit open")
            review(page, "rule")
            link(page, "notify")
            expect(row(page, "Circuit").last).to_contain_text("the service fails")
            assert 'SECRET"' not in page.content() and "key=" not in page.content()
        finally:
            runner.kill()
    link(page, "Overview")
    expect(row(page, "No runner")).to_contain_text("desk", timeout=90_000)


def test_an_admin_manages_users_who_see_only_their_topics(secure, page):
    mine, other = (secure.topic(1) for _ in range(2))
    page.on("dialog", lambda dialog: dialog.accept())

    def log_in(**fields):
        for label, text in fields.items():
            page.get_by_label(label).fill(text)
        press(page, "Log in")

    page.goto(f"{secure.urls[0]}/#/access?tab=Users")
    log_in(User="root", Password="pässword")
    page.get_by_label("Name").fill("eve")
    enter(page, "New password", "long enough")
    expect(row(page, "eve")).to_contain_text("yes")
    enter(page, "For the user", "eve")
    token = re.search(r"quipu_\S+", page.get_by_text("shown only this once").inner_text())[0]
    review(page, "users")
    link(page, "Quotas")
    page.get_by_label("Holder").fill("user:eve")
    enter(page, "Bytes in", "10 MB")
    expect(row(page, "user:eve")).to_contain_text("10 MB")
    link(page, "Permissions")
    page.get_by_label("User", exact=True).fill("carl")
    page.get_by_role("button", name="Add", exact=True).click()
    expect(page.get_by_role("alert")).to_contain_text("There is no user carl")
    page.get_by_label("User", exact=True).fill("eve")
    enter(page, "Resources", f"topic:{mine}, topic:{other}")
    press(row(page, other), "Remove")
    expect(row(page, "eve")).to_have_count(1)
    review(page, "permissions")

    link(page, "Overview")
    press(page, "Log out root")
    log_in(token=token)
    link(page, "your topics")
    expect(page.locator("tbody td:first-child")).to_have_text([mine])
    expect(page.locator("tbody td").nth(4)).to_contain_text("B")
