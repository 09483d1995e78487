"""SQL through a node: the HTTP API and the console."""

import re
import signal
import socket
import threading
from base64 import b64encode

import pytest
import urllib3
from playwright.sync_api import expect

from chromium import save
from cluster import Cluster, until
from servers import ENDLESS, port_of, server


def ask(cluster, sql, headers=None, **more):
    return cluster.send("POST", "sql", {"sql": sql} | more, headers).json()


def test_a_node_returns_the_last_result_as_text(cluster):
    query = """SELECT 1; SELECT key, timestamp, data->'at' AS at, 9007199254740993 AS n, NULL, true
        FROM airports WHERE key = 'JFK'"""
    answer = ask(cluster, query)
    kinds = [column["kind"] for column in answer["columns"]]
    assert kinds == ["text", "time", "json", "number", "text", "boolean"]
    values = ["JFK", "2013-01-01 00:00:00+00", '{"state":"NY"}', "9007199254740993", None, "t"]
    assert [[it and it.replace('": "', '":"') for it in row] for row in answer["rows"]] == [values]
    assert (answer["command"], answer["more"]) == ("SELECT 1", False)
    assert ask(cluster, "SELECT 1; DROP VIEW IF EXISTS none")["columns"] == []


def test_a_parameter_is_a_value_and_never_sql(cluster):
    query = (
        "SELECT $1, $2 + 1, $3::json->>'a', $4::int IS NULL, key FROM airports WHERE key = ANY($5)"
    )
    answer = ask(cluster, query, parameters=["'; --", 1, {"a": "b"}, None, ["JFK", 'E","WR']])
    assert answer["rows"] == [["'; --", "2", "b", "t", "JFK"]]
    assert "has 1 parameters" in ask(cluster, "SELECT $1", parameters=[1, 2])["detail"]
    assert "65,535" in ask(cluster, "SELECT $1", parameters=[1] * 70_000)["detail"]


def test_health_names_a_server_that_hangs_or_is_gone(tmp_path):
    with Cluster(tmp_path, "-n", 1) as cluster:

        def is_down():
            return "sql_down" in cluster.quipu("cluster", "health", "-o", "json")

        with server(cluster) as (port, process):
            cluster.quipu("cluster", "set", f"sql.address=127.0.0.1:{port}")
            until(lambda: not is_down())
            process.send_signal(signal.SIGSTOP)
            try:
                until(is_down)
            finally:
                process.send_signal(signal.SIGCONT)
            until(lambda: not is_down())
        until(is_down)


def test_an_answer_says_what_it_leaves_out(cluster):
    for count, more in (3, False), (4, True):
        answer = ask(cluster, f"SELECT * FROM generate_series(1, {count})", limit=3)
        assert (len(answer["rows"]), answer["more"]) == (3, more)
    wide = ask(cluster, "SELECT repeat('x', 1100000) FROM generate_series(1, 9)")
    assert (len(wide["rows"]), wide["more"]) == (4, True)
    escaped = {"sql": "SELECT repeat(chr(1), 4000) FROM generate_series(1, 1000)"}
    assert len(cluster.send("POST", "sql", escaped).data) < 5_000_000
    topic = cluster.topic(1)
    cluster.quipu("append", topic, input="placed")
    assert "not JSON" in ask(cluster, f'SELECT data FROM "{topic}"')["warnings"][0]


@pytest.mark.parametrize(
    ("statement", "status", "detail"),
    [
        ("SELECT nothing FROM flights", 400, "SQLSTATE 42703"),
        ("DELETE FROM flights", 400, "read-only"),
        ("SELECT 1\0; SELECT 2", 400, "NUL"),
        ("SELECT repeat('x', 5000000)", 400, "more than 4 MiB"),
        ("COPY airports TO STDOUT CSV", 400, "COPY needs"),
        ("BEGIN ISOLATION LEVEL SERIALIZABLE", 501, "not supported"),
    ],
)
def test_a_refusal_is_a_problem(cluster, statement, status, detail):
    problem = ask(cluster, statement)
    assert (problem["status"], detail in problem["detail"]) == (status, True), problem


def test_a_missing_or_wrong_server_is_named_and_a_closed_call_ends_its_query(tmp_path, cluster):
    other = port_of(cluster)
    with Cluster(tmp_path, "-n", 1) as cluster:
        assert "sql.address" in ask(cluster, "SELECT 1")["detail"]
        with pytest.raises(AssertionError, match="HOST:PORT"):
            cluster.quipu("cluster", "set", "sql.address=postgresql://localhost")
        cluster.quipu("cluster", "set", f"sql.address=127.0.0.1:{other}")
        assert "serves another cluster" in ask(cluster, "SELECT 1")["detail"]
        with server(cluster, "--connections=1") as (port, _):
            cluster.quipu("cluster", "set", f"sql.address=127.0.0.1:{port}")
            with pytest.raises(urllib3.exceptions.TimeoutError):
                url = f"{cluster.urls[0]}/v1/sql"
                cluster.http.request("POST", url, json={"sql": ENDLESS}, timeout=2)
            until(lambda: ask(cluster, "SELECT 1").get("rows") == [["1"]])
        assert f"can't reach quipu-sql at 127.0.0.1:{port}" in ask(cluster, "SELECT 1")["detail"]
        cluster.quipu("cluster", "up", "--sql")
        assert ask(cluster, "SELECT 1")["rows"] == [["1"]]


def test_a_node_passes_on_its_callers_login_and_only_by_tls(tmp_path):
    with Cluster(tmp_path, "--secure", "--sql", QUIPU_NEW_PASSWORD="pässword") as cluster:
        for topic in "mine", "theirs":
            cluster.quipu("append", cluster.topic(1, topic), input="1")
        cluster.quipu("user", "add", "ann")
        cluster.quipu("acl", "add", "ann", "consumer", "topic:mine")
        token = cluster.quipu("token", "add", "ann").strip()
        assert ask(cluster, "SELECT 1")["status"] == 401
        for login in f"Basic {b64encode('ann:pässword'.encode()).decode()}", f"Bearer {token}":
            headers = {"Authorization": login}
            assert ask(cluster, "SELECT data FROM mine", headers)["rows"] == [["1"]]
            denied = ask(cluster, "SELECT data FROM theirs", headers)
            assert denied["code"] == "PERMISSION_DENIED" and denied["code"] not in denied["detail"]

        def ask_for_a_password():
            with plain.accept()[0] as node:
                node.recv(8)
                node.sendall(b"NR\0\0\0\x08\0\0\0\3")
                received.append(node.makefile("rb").read())

        with socket.create_server(("127.0.0.1", 0)) as plain:
            assert plain.getsockname()[1] != port_of(cluster)
            cluster.quipu("cluster", "set", f"sql.address=127.0.0.1:{plain.getsockname()[1]}")
            received, thread = [], threading.Thread(target=ask_for_a_password, daemon=True)
            thread.start()
            assert "without TLS" in ask(cluster, "SELECT 1", headers)["detail"]
            thread.join(60)
        assert b"user" in received[0] and token.encode() not in received[0]


def test_the_console_has_an_editor_a_table_and_a_chart(cluster, page):
    def run(sql):
        page.get_by_label("Statements").fill(sql)
        page.get_by_label("Statements").press("Control+Enter")

    page.goto(f"{cluster.urls[0]}/#/sql")
    page.get_by_role("link", name="Tables and their columns").click()
    expect(page.get_by_label("Statements")).not_to_be_empty()
    page.get_by_role("button", name="Run").click()
    expect(page.get_by_role("row", name="airports data json")).to_be_visible()

    run(
        "SELECT time_bucket('3 hours', timestamp) AS time, origin, avg(delay) AS delay\n"
        "FROM departures GROUP BY 1, 2 ORDER BY 1, 2"
    )
    expect(page.locator(".u-label")).to_have_text(["time (UTC)", "EWR", "JFK", "LGA"])
    save(page, "sql")
    run("SELECT carrier, count(*) FROM departures GROUP BY 1 ORDER BY 2 DESC")
    expect(page.locator(".u-label")).to_have_text(["carrier", "count"])
    save(page, "sql-bars")

    page.go_back()
    expect(page.get_by_label("Statements")).to_have_value(re.compile("time_bucket"))
    expect(page.get_by_role("status")).to_have_count(0)
    for values, reason in [
        ("(1, 1), (1, 2)", "repeats"),
        ("(1700000000000000000, 1), (1700000000000000256, 2)", "too close"),
    ]:
        run(f"VALUES {values}")
        expect(page.get_by_text("No chart")).to_contain_text(reason)

    markup = "<img src=x onerror=fail()>#"
    run(f"""SELECT '{markup}' AS "{markup}", NULL AS "1", 9007199254740993 AS "0" """)
    expect(page.get_by_role("columnheader")).to_have_text([markup, "1", "0"])
    expect(page.locator("tbody td")).to_have_text([markup, "NULL", "9007199254740993"])
    run("SELECT nothing")
    expect(page.get_by_role("alert")).to_contain_text("nothing")
    run(ENDLESS)
    page.get_by_role("button", name="Cancel").click()
    expect(page.get_by_role("alert")).to_have_text("Cancelled.")

    page.goto(f"{cluster.urls[1]}/#/sql?sql=DROP+VIEW+departures")
    expect(page.get_by_label("Statements")).to_have_value("DROP VIEW departures")
    assert ask(cluster, "SELECT 1 FROM departures LIMIT 1")["rows"] == [["1"]]
