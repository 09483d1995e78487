"""What a query sees, its limits, views, and who may read."""

import os
import re
import socket
import struct
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

import psycopg
import pytest
from confluent_kafka import Producer
from psycopg import errors

from cluster import AIRCRAFT, Cluster, until
from servers import ENDLESS, connect, port_of, rows, server

WIDE = "(SELECT lpad(n::text, 100) AS t FROM generate_series(1, 500000) AS s(n))"
SORTED = f"SELECT t FROM {WIDE} ORDER BY t DESC"

ALL_PAIRS = f"SELECT count(*) FROM {WIDE} a, {WIDE} b WHERE a.t || b.t = 'never'"


def test_a_killed_leader_and_later_appends_change_no_result(cluster, sql):
    topic, count = cluster.topic(1, keys=""), 4_000
    # More than the sockets hold, so the scan waits for its reader.
    cluster.quipu("append", topic, input=f'"{"x" * 16_000}"\n' * count)
    cluster.quipu("partition", "move-leader", topic, 0, "--to", 2)
    stream = sql.cursor().stream(f'SELECT offset, data FROM "{topic}"')
    offsets = [next(stream)[0]]
    with cluster.killed(1):
        cluster.quipu("append", topic, input="1")
        offsets += [offset for offset, _ in stream]
        assert offsets == list(range(count))
        assert rows(sql, f'SELECT data FROM "{topic}" WHERE offset >= {count}') == [(1,)]


def test_a_query_waits_for_an_open_transaction_and_sees_no_aborted_event(cluster, sql):
    topic, address = cluster.topic(1), f"127.0.0.1:{cluster.nodes()[0]['kafka_port']}"
    producer = Producer({"bootstrap.servers": address, "transactional.id": topic})
    producer.init_transactions()
    producer.begin_transaction()
    producer.produce(topic, "1", "a")
    producer.flush()
    cluster.quipu("append", topic, "--key", "b", input="2")
    with pytest.raises(errors.QueryCanceled):
        sql.execute(f'SET statement_timeout = 500; SELECT data FROM "{topic}"')
    sql.execute("RESET statement_timeout")
    producer.abort_transaction()
    for condition in "true", "key IN ('a', 'b')", "key <> 'c'":
        assert rows(sql, f'SELECT data FROM "{topic}" WHERE {condition}') == [(2,)]


def test_repeatable_read_keeps_the_ends_of_a_topic(cluster, sql):
    topic = cluster.topic(1)
    count = f'SELECT count(*) FROM "{topic}"'
    sql.execute("BEGIN ISOLATION LEVEL REPEATABLE READ")
    assert rows(sql, count) == [(0,)]
    cluster.quipu("append", topic, input="1")
    assert rows(sql, count) == [(0,)]
    sql.execute("COMMIT; BEGIN; SET TRANSACTION ISOLATION LEVEL REPEATABLE READ")
    assert rows(sql, count) == [(1,)]
    cluster.quipu("topic", "rm", topic, "--yes")
    cluster.topic(1, topic)
    with pytest.raises(errors.SerializationFailure):
        sql.execute(count)


def test_positions_order_the_events_of_several_topics(cluster, sql):
    topics = [cluster.topic(3), cluster.topic(2, keys="")]
    for number in range(6):
        cluster.quipu("append", topics[number % 2], "--key", f"k{number % 4}", input=str(number))
    both = " UNION ALL ".join(f'SELECT data, _version, _position FROM "{it}"' for it in topics)
    found = rows(sql, f"SELECT * FROM ({both}) AS events ORDER BY _position")
    assert [row[:2] for row in found] == [(0, 1), (1, None), (2, 1), (3, None), (4, 2), (5, None)]
    read = cluster.lines("read", ",".join(topics), "--positions")
    assert [row[2] for row in found] == [it["position"] for it in read]
    recent = "_appended_at > now() - interval '1 hour'"
    assert rows(sql, f'SELECT count(*) FROM "{topics[0]}" WHERE {recent}') == [(3,)]
    columns = sql.execute(f'SELECT * FROM "{topics[0]}"').description
    assert not any(column.name.startswith("_") for column in columns)


def test_the_states_are_those_of_the_command_line(cluster, sql):
    states = dict(rows(sql, "SELECT key, data FROM state('flights', %s)", ["2013-01-04"]))
    earlier = rows(sql, "SELECT DISTINCT key FROM flights WHERE timestamp <= '2013-01-04'")
    assert set(states) == {key for (key,) in earlier} - {None}
    for key in AIRCRAFT, min(states), max(states):
        [printed] = cluster.lines("state", "flights", "--key", key, "--at", "2013-01-04")
        assert states[key] == printed["state"]


def test_data_that_is_not_json_is_a_string_with_a_warning(cluster, sql):
    topic, notices = cluster.topic(1), []
    cluster.quipu("append", topic, input="placed")
    sql.add_notice_handler(lambda notice: notices.append(notice.message_primary))
    assert rows(sql, f"""SELECT data, data #>> '{{}}' FROM "{topic}" """) == [("placed",) * 2]
    assert rows(sql, f"""SELECT 1 FROM "{topic}" WHERE data->>'a' = 'b'""") == []
    assert notices == [f"the event at offset 0 of {topic}/0: its data is not JSON"] * 2


def test_views_are_shared_replaced_and_dropped(cluster, sql):
    sql.execute("CREATE VIEW one (a) AS SELECT 'x''''y'; CREATE VIEW two AS SELECT a FROM one")
    assert cluster.lines("sql", "SELECT * FROM two") == [{"a": "x''y"}]
    with pytest.raises(errors.ProgramLimitExceeded):
        sql.execute("CREATE OR REPLACE VIEW one AS SELECT a FROM two")
    cluster.quipu("sql", "CREATE OR REPLACE VIEW one AS SELECT 2 AS a")
    assert rows(sql, "SELECT * FROM two") == [(2,)]
    sql.execute("DROP VIEW one, two; DROP VIEW IF EXISTS one")
    with pytest.raises(errors.UndefinedTable):
        sql.execute("SELECT * FROM two")


@pytest.mark.parametrize(
    ("statement", "state"),
    [
        ("INSERT INTO flights (key) VALUES ('a')", "25006"),
        ("SELECT 1 INTO made", "25006"),
        ("DROP TABLE flights", "25006"),
        ("COPY flights FROM 'a.csv'", "25006"),
        ("CREATE EXTERNAL TABLE t (a int) STORED AS PARQUET LOCATION 'a'", "25006"),
        ("COPY flights TO 'a.csv'", "42501"),
        ("EXPLAIN ANALYZE COPY flights TO 'a.csv'", "0A000"),
        ("SELECT * FROM '.quipu/cluster.json'", "42P01"),
        ("SET datafusion.runtime.memory_limit = '9G'", "42704"),
        ("CREATE VIEW flights AS SELECT 1", "42P07"),
        ("BEGIN ISOLATION LEVEL SERIALIZABLE", "0A000"),
        ("SELECT key FROM flights FULL JOIN airports USING (key)", "0A000"),
        ("SELECT 1 FROM flights WHERE 'a' NOT IN (SELECT key FROM airports)", "0A000"),
        ("SELECT 1 FROM flights WHERE NOT (key IN (SELECT NULL) AND id > '')", "0A000"),
        ("SELECT 1 FROM flights f WHERE EXISTS (SELECT count(*) WHERE f.key = '')", "0A000"),
        ("SELECT key FROM flights EXCEPT ALL SELECT key FROM airports", "0A000"),
        ("SELECT array_agg(key) FROM (SELECT key FROM flights ORDER BY id) f", "0A000"),
        ("SELECT row_number() OVER () FROM (SELECT key FROM flights ORDER BY id) f", "0A000"),
        ("SELECT 'abc'::char(2)", "0A000"),
        ("SELECT 'a' SIMILAR TO '%'", "0A000"),
        ("SELECT true IS DISTINCT FROM true AND false", "0A000"),
        ("SELECT 1 FROM flights TABLESAMPLE BERNOULLI (0)", "0A000"),
        ("SELECT nothing FROM flights", "42703"),
        ("SELECT key::int FROM airports", "22P02"),
        ("SELECT " + "1+" * 15_000 + "1", "54000"),
        ("SELECT " + "1+" * 400_000 + "1", "54000"),
        ("SELECT count(*) FROM unnest(generate_series(1, 400000000))", "54000"),
        ("SELECT repeat('ab', 1000000000)", "54000"),
        ("SELECT 9223372036854775807 + partition FROM flights", "22003"),
        ("SELECT sum(9223372036854775807) OVER () FROM airports", "22003"),
        ("SELECT delay / 0 FROM departures", "22012"),
        ("SELECT " + "(" * 5_000, "42601"),
        (f"SET statement_timeout = '200ms'; {ENDLESS}", "57014"),
        (f"SET statement_timeout = '2s'; {ALL_PAIRS}", "57014"),
    ],
    ids=lambda text: text[:30],
)
def test_a_refusal_has_its_code_and_keeps_the_connection(sql, statement, state):
    with pytest.raises(psycopg.Error) as raised:
        sql.execute(statement)
    assert raised.value.sqlstate == state, raised.value
    sql.execute("RESET ALL")
    assert rows(sql, "SELECT 1") == [(1,)]


@pytest.mark.parametrize(
    ("message", "state"), [(b"Q\x7f\0\0\0", b"54000"), (b"B\0\0\0\6\0\0", b"08P01")]
)
def test_a_huge_or_malformed_message_is_refused(cluster, message, state):
    with socket.create_connection(("127.0.0.1", port_of(cluster)), 60) as peer:
        peer.sendall(struct.pack("!ihh", 16, 3, 0) + b"user\0a\0\0" + message)
        assert state in peer.makefile("rb").read()


def test_a_query_can_be_cancelled(sql):
    with ThreadPoolExecutor() as pool:
        running = pool.submit(sql.execute, ENDLESS)
        until(lambda: running.done() or sql.cancel_safe())
    assert "user request" in str(running.exception())


@pytest.mark.parametrize(("signal", "state"), [("cancel", "57014"), ("terminate", "57P01")])
def test_only_the_same_user_sees_a_session_and_can_end_its_query(cluster, sql, signal, state):
    with connect(port_of(cluster)) as busy, ThreadPoolExecutor() as pool:
        [(pid,)] = rows(busy, "SELECT pg_backend_pid()")
        assert pid == busy.info.backend_pid
        running = pool.submit(busy.execute, ENDLESS)
        listed = f"FROM pg_stat_activity WHERE pid = '{pid}'"
        until(lambda: rows(sql, f"SELECT state, query {listed}") == [("active", ENDLESS)])
        with connect(port_of(cluster), user="bob") as other:
            assert rows(other, f"SELECT pg_{signal}_backend({pid})") == [(False,)]
            assert rows(other, f"SELECT query {listed}") == []
        sql.execute(f"EXPLAIN SELECT pg_{signal}_backend({pid})")
        assert not running.done()
        assert rows(sql, f"SELECT pg_{signal}_backend(pid) {listed}") == [(True,)]
        assert running.exception(60).sqlstate == state


def test_names_and_units_can_have_the_spelling_of_tools(sql):
    assert rows(sql, "SELECT count(*) FROM STATE('airports')") == [(2,)]
    assert rows(sql, "SELECT time_bucket('1y', '2013-01-02'::timestamptz)::date::text") == [
        ("2013-01-01",)
    ]
    shown = sql.execute("SHOW TRANSACTION ISOLATION LEVEL")
    assert shown.description[0].name == "transaction_isolation"


def spills(sql, query):
    return re.search(r"spill_count=[1-9]", str(rows(sql, f"EXPLAIN ANALYZE {query}")))


def test_sorts_groups_and_merge_joins_spill_and_other_operators_fail_at_the_limit(cluster):
    join = f"SELECT count(*) FROM {WIDE} a JOIN {WIDE} b USING (t)"
    groups = f"SELECT count(*) FROM (SELECT t FROM {WIDE} GROUP BY t)"
    with server(cluster, "--query-memory-mib=32") as (port, _), connect(port) as sql:
        for query in join, f"SELECT t, count(*) OVER () FROM {WIDE} LIMIT 1":
            with pytest.raises(errors.OutOfMemory):
                sql.execute(query)
        running = f"SELECT row_number() OVER () AS n, t FROM {WIDE}"
        assert rows(sql, f"SELECT max(n), count(t) FROM ({running})") == [(500_000, 500_000)]
        assert spills(sql, SORTED) and spills(sql, groups)
        assert rows(sql, groups) == [(500_000,)]
    with server(cluster, "--query-memory-mib=128") as (port, _), connect(port) as sql:
        sql.execute("SET enable_hashjoin = off")
        assert spills(sql, join)
        assert rows(sql, join) == [(500_000,)]


def test_a_sort_of_wide_rows_spills_with_the_default_limits(sql):
    wide = "SELECT i, repeat('x', 1000) || i AS s FROM generate_series(1, 900000) t(i)"
    numbered = f"SELECT row_number() OVER (ORDER BY i DESC) AS n, s FROM ({wide})"
    assert rows(sql, f"SELECT max(n), max(length(s)) FROM ({numbered})") == [(900_000, 1_006)]


def test_disk_connections_and_time_have_limits(cluster):
    flags = "--query-memory-mib=32", "--query-disk-mib=1", "--connections=1"
    with server(cluster, *flags) as (port, _), connect(port) as sql:
        with pytest.raises(errors.DiskFull, match="--query-disk-mib"):
            sql.execute(SORTED)
        with pytest.raises(psycopg.OperationalError, match="too many connections"):
            connect(port)
    with (
        server(cluster, "--query-seconds=1") as (port, _),
        connect(port) as sql,
        pytest.raises(errors.QueryCanceled),
    ):
        sql.execute(f"SET statement_timeout = 0; {ENDLESS}")


def test_a_user_reads_only_what_her_rules_allow(tmp_path):
    secrets = {"QUIPU_NEW_PASSWORD": "pässword", "QUIPU_PASSWORD": "pässword"}
    with Cluster(tmp_path, "--secure", "--sql", **secrets) as cluster:
        for topic in "mine", "theirs":
            cluster.quipu("append", cluster.topic(1, topic), input="1")
            cluster.quipu("sql", f"CREATE VIEW of_{topic} AS SELECT data FROM {topic}")
        cluster.quipu("user", "add", "ann")
        cluster.quipu("acl", "add", "ann", "consumer", "topic:mine", "topic:_sql_views")
        token, port = cluster.quipu("token", "add", "ann").strip(), port_of(cluster)
        assert cluster.lines("sql", "SELECT * FROM of_mine", "--user=ann") == [{"data": 1}]
        for secret in "pässword", token:
            tls = {"sslmode": "verify-full", "sslrootcert": cluster.authority}
            with connect(port, password=secret, **tls) as sql:
                assert rows(sql, "SELECT * FROM of_mine") == [(1,)]
                assert "theirs" not in str(rows(sql, "SELECT * FROM information_schema.tables"))
                for source in "theirs", "of_theirs", "state('theirs')", "mine; DROP VIEW of_mine":
                    with pytest.raises(errors.InsufficientPrivilege):
                        sql.execute(f"SELECT count(*) FROM {source}")
        for login in {"password": "wrong"}, {"password": token, "sslmode": "disable"}, {}:
            with pytest.raises(psycopg.OperationalError, match="password|TLS"):
                connect(port, **login)


@pytest.mark.parametrize(
    "rest", [b"'b')", b"key) FROM airports, generate_series(1, 4)"], ids=["planning", "running"]
)
def test_statements_that_never_yield_do_not_stall_other_sessions(cluster, rest):
    query = b"SELECT levenshtein(repeat('a', 900000), repeat('b', 900000) || " + rest
    with server(cluster) as (port, process), ExitStack() as sessions:

        def running_threads():
            states = Path(f"/proc/{process.pid}/task").glob("*/stat")
            return sum(") R " in it.read_text() for it in states)

        count = len(os.sched_getaffinity(0))
        for busy in [connect(port) for _ in range(count)]:
            sessions.callback(busy.close)
            busy.pgconn.send_query(query)
        until(lambda: running_threads() >= count)
        with connect(port, connect_timeout=60) as sql:
            assert rows(sql, "SELECT count(*) FROM airports") == [(2,)]
