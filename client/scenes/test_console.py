"""The console in Chromium. With `SCREENSHOTS=FOLDER`, each view is saved there in both themes."""

import re
import subprocess
import threading
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer

import pytest
from playwright.sync_api import expect

from chromium import enter, link, review
from cluster import AIRCRAFT, BIN, FLIGHT, LATE, ROOT, Cluster, run, until


def test_the_first_view_is_small_and_shows_a_killed_node(cluster, page):
    topic, requests = cluster.topic(), []
    page.on("requestfinished", lambda request: requests.append(request))
    page.goto(cluster.urls[0])
    expect(page.locator("h1")).to_have_text("The cluster is healthy")
    assert all(request.url.startswith(cluster.urls[0]) for request in requests)
    assert sum(request.sizes()["responseBodySize"] for request in list(requests)) <= 300_000
    with cluster.killed(2):
        expect(page.locator("tbody tr").nth(2)).to_contain_text("down")
        expect(page.locator("h1")).to_contain_text("needs attention")
        path, p99 = f"topics/{topic}/events", page.get_by_text("p99")
        until(lambda: cluster.call("POST", path, {}) and re.search(r"\d m?s", p99.inner_text()))
        review(page, "overview")
        link(page, "Topics")
        link(page, "Overview")
        page.get_by_text("p99").wait_for()
        assert re.search(r"appended \d", page.get_by_text("appended").first.inner_text())
    with cluster.killed(0):
        expect(page.get_by_role("alert").first).to_contain_text("other nodes serve this console")
    expect(page.locator("h1")).to_have_text("The cluster is healthy")


@pytest.mark.parametrize(
    "metrics",
    [
        {"body": "quipu_cluster_metrics_unmeasured 1\n"},
        {"status": 504, "json": {"code": "TIMED_OUT", "detail": "measuring took too long"}},
    ],
)
def test_the_overview_does_not_call_unmeasured_applications_healthy(cluster, page, metrics):
    page.route("**/v1/metrics*", lambda route: route.fulfill(**metrics))
    page.goto(cluster.urls[0])
    expect(page.get_by_text("could not be measured")).to_be_visible()
    expect(page.locator("h1")).to_have_text("The nodes are healthy")
    review(page, "unmeasured")


def test_rules_without_a_group_are_listed_without_a_runner(cluster, page):
    cluster.quipu("topic", "create", "unstarted.tasks")
    page.goto(f"{cluster.urls[0]}/#/rules")
    expect(page.locator("tr", has_text="unstarted")).to_contain_text("none")
    cluster.quipu("topic", "rm", "unstarted.tasks", "--yes")


def test_the_cluster_view_shows_scrubs_and_open_erasures(cluster, page):
    topic = cluster.topic(1)
    cluster.quipu("erase", topic, "--key", "ada", "--yes")
    page.goto(f"{cluster.urls[0]}/#/cluster")
    expect(page.get_by_role("columnheader", name="Last scrub")).to_be_visible()
    row = page.get_by_role("row").filter(has_text=topic).filter(has_text="has not")
    expect(row).to_contain_text("has not rewritten partition 0")
    cluster.quipu("erase", topic, "--key", "ada", "--yes", "--now")
    expect(row).to_have_count(0)


def test_the_cluster_view_shows_the_backup_the_tier_and_the_balancer(page, tmp_path):
    with Cluster(tmp_path) as cluster:
        page.goto(f"{cluster.urls[0]}/#/cluster")
        expect(page.get_by_text("repairs racks")).to_be_visible()
        backup = page.locator("section", has=page.get_by_role("heading", name="Backup"))
        expect(backup).to_contain_text("quipu backup enable")
        tiered = {"remote.storage.enable": "true", "local.retention.ms": "0"}
        topic = cluster.topic(1, **tiered, **{"checkpoint.bytes": "4096"})
        cluster.quipu("backup", "enable")
        cluster.quipu("append", topic, input=f"{'x' * 999}\n" * 100)
        cluster.quipu("cluster", "set", "backup.interval.ms=500")
        expect(backup).to_contain_text(re.compile(r"The backup is [\d.]+ m?s old"))
        cells = backup.get_by_role("row").filter(has_text=topic).get_by_role("cell")
        expect(cells).to_have_text([topic, "on", re.compile("B"), re.compile(r"\d kB")])
        cluster.quipu("topic", "rm", topic, "--yes")
        expect(backup).to_contain_text(f"Deleted, and restorable: {topic}")
        review(page, "cluster")


def test_dead_letters_are_shown_as_text_and_can_be_retried_and_dropped(cluster, page):
    topic = cluster.topic(1)
    cluster.quipu("append", topic, "-K", ":", input='a:{"n":1.10}\na:2\nb:3\n')
    consume = ["consume", topic, "--group", topic, "--idle-exit", "3s", "--attempts", "1", "--exec"]
    cluster.quipu(*consume, "echo '<b>no stock</b>' >&2; false")
    page.goto(f"{cluster.urls[0]}/#/letters")
    link(page, topic)
    expect(page.locator("h2")).to_have_text("Failed: 2 · Waiting: 1 · To retry: 0")
    rows = page.locator("tbody tr")
    expect(rows.first).to_contain_text("<b>no stock</b>")
    review(page, "dead-letters")
    page.on("dialog", lambda dialog: dialog.accept())
    rows.nth(2).get_by_role("button", name="Drop").press("Enter")
    rows.first.get_by_role("button", name="Retry").press("Enter")
    expect(page.locator("h2")).to_have_text("Failed: 0 · Waiting: 1 · To retry: 1")
    assert cluster.quipu(*consume, "cat") == '{"n":1.10}\n2\n'
    expect(rows).to_have_count(0)

    cluster.quipu("append", topic, "-K", ":", input="c:4\nc:5\nd:6\n")
    cluster.quipu(*consume, "false")
    expect(rows).to_have_count(3)
    page.get_by_role("button", name="Drop all").press("Enter")
    expect(page.locator("h2")).to_have_text("Failed: 0 · Waiting: 1 · To retry: 0")
    assert cluster.quipu(*consume, "cat") == "5\n"


def test_the_flow_of_rules_has_rates_lag_and_counts(cluster, page):
    for topic in ["purchases", "payments", "review", "shipping", "stock", "alerts", "sales"]:
        cluster.topic(2, topic)
    shop = ROOT / "examples/shop"
    command = [BIN / "quipu", "run", shop / "rules.toml"]
    page.goto(f"{cluster.urls[0]}/#/rules?group=shop")
    expect(page.get_by_role("alert")).to_contain_text("UNKNOWN_TOPIC")
    with subprocess.Popen(command, cwd=cluster.folder, env=cluster.env) as runner:
        try:
            cluster.quipu("append", "purchases", "--key", "order-1", input="not json\n")
            expect(page.locator("h2")).to_have_text("Runners: 1")
            link(page, "Rules")
            link(page, "shop")
            expect(page.locator("h2")).to_have_text("Runners: 1")
            flow = page.get_by_label("Flow")
            expect(flow).to_contain_text(re.compile(r"unpaidexpect · 0/s · lag 0"))
            expect(flow.get_by_role("link", name="stock")).to_be_visible()
            review(page, "rules")
            cluster.call("POST", "topics/purchases/events", {"total": 900}, type="order.placed")
            cells = page.get_by_role("row").filter(has_text="review").get_by_role("cell")
            expect(cells.nth(7)).to_have_text("1")
            # Each rule commits by itself.
            flow_now = partial(cluster.call, "GET", "groups/shop/rules")
            until(lambda: all(rule["lag"] == 0 for rule in flow_now()["rules"]))
        finally:
            runner.kill()
    cluster.quipu("append", "payments", "--key", "order-1", input="{}\n{}\n")
    expect(flow).to_contain_text(re.compile(r"unpaidexpect · 0/s · lag 2"))


def test_a_latency_target_is_plotted_with_its_p99(cluster, page):
    topic = cluster.topic(1, **{"latency.p99": "900ms"})
    page.goto(cluster.urls[0])
    plot = page.locator("section", has=page.get_by_role("heading", name=f"Latency of {topic}"))
    expect(plot).to_contain_text("target 900 ms")
    path = f"topics/{topic}/events"
    until(lambda: cluster.call("POST", path, {}) and re.search(r"p99 \d", plot.inner_text()))
    cluster.quipu("topic", "set", topic, "latency.p99=")
    expect(plot).to_have_count(0)


def test_the_flights_can_be_explored_by_keyboard(cluster, flights, page):
    page.goto(f"{cluster.urls[1]}/#/topics?name=flights")
    link(page, "flights")
    expect(page.locator("tbody tr")).to_have_count(50)
    newest = cluster.lines("read", "flights")[-1]
    expect(page.locator("tbody td").first).to_have_text("{partition}:{offset}".format(**newest))
    page.locator("summary").nth(2).press("Enter")
    expect(page.locator("details[open]")).to_contain_text("origin: ")
    review(page, "events")
    enter(page, "Filter", LATE)
    page.reload()
    expect(page.locator("tbody tr")).to_have_count(
        len(cluster.lines("read", "flights", "--where", LATE))
    )
    enter(page, "Filter", "type ==")
    expect(page.get_by_role("alert")).to_contain_text("INVALID_ARGUMENT")
    link(page, "Partitions")
    expect(page.locator("tbody tr")).to_have_count(6)
    review(page, "partitions")

    link(page, "Keys")
    enter(page, "Prefix", AIRCRAFT[:4])
    listed = page.locator("section", has_text="All keys").get_by_role("link")
    keys = cluster.call("GET", "topics/flights/keys", limit=10_000)["keys"]
    expect(listed).to_have_text([it["key"] for it in keys if it["key"].startswith(AIRCRAFT[:4])])
    recent = page.locator("section", has_text="Changed last").get_by_role("link")
    expect(recent.first).to_have_text(newest["key"])
    review(page, "keys")
    enter(page, "Key", AIRCRAFT)
    for key in ["Home", "ArrowRight", "ArrowRight"]:
        page.get_by_role("slider").press(key)
    expect(page).to_have_url(re.compile("version=3$"))
    changes = cluster.lines("diff", "flights", "--key", AIRCRAFT, "--from", 2, "--to", 3)
    fields = page.locator("section", has_text="Changed by").locator("td:first-child")
    expect(fields).to_have_text([".".join(change["path"]) for change in changes])
    review(page, "key")
    page.get_by_label("Fold, with").fill("events += 1")
    page.get_by_role("button", name="Fold").press("Enter")
    expect(page.locator("section", has_text="State at").locator(".json")).to_contain_text(
        "events: 3"
    )

    enter(page, "Event id", FLIGHT)
    expect(page.locator(".trace td:nth-child(2)")).to_have_text(
        [it["type"] for it in cluster.lines("trace", FLIGHT)]
    )
    review(page, "trace")
    page.locator(".trace [aria-current=true]").press("Enter")
    expect(page.locator(".json")).to_contain_text(f'id: "{FLIGHT}"')
    review(page, "event")


def test_appended_markup_stays_text_and_is_followed_through_a_failover(cluster, page):
    topic, markup = cluster.topic(1), "<img src=x onerror=fail()>/../#&"
    page.goto(f"{cluster.urls[0]}/#/topic?topic={topic}&tab=Append")
    page.get_by_label("Data").fill(f'{{"n": 18446744073709551615, "{markup}": 1.00}}')
    page.get_by_label("Type").fill(markup)
    page.get_by_label("Key").fill(markup)
    page.get_by_role("button", name="Append").dblclick(delay=150)
    expect(page.get_by_role("status")).to_have_text("Appended to partition 0 at offset 0.")
    review(page, "append")
    leader = cluster.call("GET", f"topics/{topic}/partitions")["partitions"][0]["leader"] - 1
    page.goto(f"{cluster.urls[leader - 1]}/#/topic?topic={topic}&live=1")
    expect(page.locator("summary")).to_contain_text(re.compile(r"18446744073709551615.*1\.00"))
    with cluster.killed(leader):
        cluster.quipu("append", topic, input="later\n")
        expect(page.locator("tbody tr")).to_contain_text(["later", markup])
    link(page, markup)
    expect(page.locator(".json").last).to_contain_text("n: 18446744073709551615")
    expect(page.locator("main img")).to_have_count(0)

    link(page, topic)
    link(page, "Settings")
    enter(page, "to confirm", "yes")
    expect(page.get_by_role("button", name="Delete")).to_be_disabled()
    review(page, "settings")
    enter(page, "to confirm", topic)
    expect(page.locator("h1")).to_have_text("Topics")
    assert cluster.send("GET", f"topics/{topic}").status == 404


def test_a_new_view_has_the_focus_as_soon_as_it_appears(cluster, page):
    page.goto(cluster.urls[0])
    focused = page.evaluate("""() => new Promise((resolve) => {
        const report = () => document.querySelector("h1")?.textContent === "Topics"
            && resolve(document.activeElement.tagName);
        new MutationObserver(report).observe(document.body, { childList: true, subtree: true });
        location.hash = "#/topics";
    })""")
    assert focused == "MAIN"


def test_a_seek_is_previewed_and_confirmed(cluster, flights, page):
    cluster.call("POST", "groups/delays/seek", {"topic": "flights", "to": "-10"})
    page.goto(f"{cluster.urls[0]}/#/groups")
    cells = page.locator("tr", has_text="delays").get_by_role("cell")
    expect(cells).to_contain_text(["delays", "stopped", "0", "flights", "60"])
    link(page, "delays")
    seek = page.get_by_role("region", name="Reset the offsets")
    enter(seek, "Position", "-3")
    expect(seek.get_by_text("skips 7")).to_have_count(6)
    assert cluster.call("GET", "groups/delays")["partitions"][0]["lag"] == 10
    review(page, "group")
    enter(seek, "to confirm", "delays")
    expect(cells.nth(4)).to_have_text("18")


def test_a_key_with_100000_events_shows_any_version(cluster, page):
    topic = cluster.topic(1)
    cluster.quipu(
        "append", topic, "--key", "k", input="".join(f'{{"n":{n + 1}}}\n' for n in range(100_000))
    )
    page.goto(f"{cluster.urls[0]}/#/key?topic={topic}&key=k&version=54321")
    expect(page.locator(".json").last).to_contain_text("n: 54321")
    expect(page.get_by_text("54,321 to 54,340 of 100,000")).to_be_visible()


def test_access_needs_the_users_own_login(secure, page):
    page.goto(f"{secure.urls[0]}/#/access")
    page.get_by_label("User").fill("root")
    review(page, "login")
    enter(page, "Password", "wrong")
    expect(page.get_by_text("the login failed")).to_be_visible()
    page.get_by_label("User").fill("root")
    enter(page, "Password", "pässword")
    expect(page.get_by_role("cell", name="topic:_audit", exact=True)).to_be_visible()
    link(page, "Audit")
    expect(page.locator("tr", has_text="password of root").first).to_contain_text("failed")
    review(page, "audit")
    page.get_by_role("button", name="Log out").press("Enter")
    expect(page.locator("h1")).to_have_text("Log in")


def test_only_a_listed_site_can_use_the_cluster_from_a_browser(page, tmp_path):
    files = partial(SimpleHTTPRequestHandler, directory=ROOT / "client/typescript/dist/src")
    with ThreadingHTTPServer(("127.0.0.1", 0), files) as site:
        threading.Thread(target=site.serve_forever, daemon=True).start()
        listed, other = (f"http://{name}.example:{site.server_port}" for name in ["app", "other"])
        with Cluster(tmp_path, "-n", 1, QUIPUD_API_ORIGINS=listed) as cluster:
            [url], topic = cluster.urls, cluster.topic(1)
            page.goto(other)
            page.evaluate(
                "url => fetch(url, {method: 'POST', mode: 'no-cors', body: 'x'}).catch(String)",
                f"{url}/v1/topics/{topic}/events",
            )
            assert page.goto(url.replace("127.0.0.1", "other.example") + "/v1/topics").status == 403
            page.goto(listed)
            script = """async ([url, topic]) => {
                const client = new (await import("./index.js")).Client(url);
                await client.append(topic, {type: "listed"}, {key: "k", expectedVersion: 0});
                const stream = new EventSource(`${url}/v1/topics/${topic}/follow`);
                return new Promise((got) => (stream.onmessage = ({data}) => got(JSON.parse(data))));
            }"""
            first = page.evaluate(script, [url, topic])
            assert (first["type"], first["offset"]) == ("listed", 0)
        site.shutdown()


def test_the_demo_ends_with_a_console_that_has_the_killed_node_and_the_flights(page, tmp_path):
    try:
        url = run(BIN / "quipu", "--dir", tmp_path, "demo", "--keep", "--seconds", "3").split()[-1]
        page.goto(url)
        expect(page.get_by_text("● down")).to_have_count(1)
        enter(page, "Event id", FLIGHT)
        expect(page.locator("tr:has([aria-current=true])")).to_contain_text("flights")
    finally:
        for folder in tmp_path.glob("quipu-demo-*"):
            run(BIN / "quipu", "--dir", folder, "cluster", "down", "--delete-data")
