"""Other people's clients with their default settings, exports, and the manual's commands."""

import asyncio
import re
import shlex
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from uuid import UUID

import asyncpg
import duckdb
import pandas
import pexpect
import pytest
import sqlalchemy
from psycopg import errors

from cluster import FLIGHT, ROOT, Cluster, run
from servers import connect, port_of, rows


@pytest.fixture
def url(cluster):
    return f"postgresql://ann@127.0.0.1:{port_of(cluster)}/quipu"


@pytest.mark.parametrize(
    ("command", "shown"),
    [
        (r"\dt", "public|flights|table"),
        (r"\d", "public|departures|view"),
        (r"\d flights", "timestamp|timestamp with time zone"),
        (r"\d flights", "subject|text|||\nheaders|json|||\ndata|json"),
        (r"\d departures", "delay|double precision"),
        (r"\d+ departures", "delay|double precision"),
        (r"\dn", "public"),
        (r"\l", "quipu"),
        (r"\copy (SELECT '' AS a, NULL AS b, ',' AS c) TO STDOUT CSV HEADER", 'a,b,c\n"",,","'),
        ("SELECT timestamp, 2::float, 1.5::numeric FROM airports", "01 00:00:00+00|2|1.5\n"),
    ],
)
def test_psql(url, command, shown):
    assert shown in run("psql", "-XA", url, "-c", command)


def test_psql_completes_tables_and_columns(url):
    with pexpect.spawn("psql", ["-X", url], timeout=60) as psql:
        psql.expect("quipu=")
        psql.send("SELECT * FROM depa\t")
        psql.expect("rtures ")
        psql.send("WHERE airc\t")
        psql.expect("raft")


@pytest.mark.parametrize("form", ["%s", "%t", "%b"])
def test_psycopg_parameters_stay_values(sql, form):
    time = datetime(2013, 1, 2, 3, 4, 5, 6, UTC)
    values = ["'; --$1", 7, 2**40, 1.5, True, None, Decimal("1.25"), date(2013, 1, 2), time]
    for value in *values, timedelta(1, 2), b"\xff", [1, 2]:
        assert rows(sql, f"SELECT {form}", [value]) == [(value,)]
    assert rows(sql, f"SELECT id FROM flights WHERE id = {form}", [UUID(FLIGHT)]) == [(FLIGHT,)]
    keys = ["JFK", 'a",EWR,"b', "EWR}"]
    assert rows(sql, f"SELECT key FROM airports WHERE key = ANY({form})", [keys]) == [("JFK",)]


def test_a_prepared_statement_sees_new_events_and_a_failed_transaction_ends(cluster):
    topic = cluster.topic(1)
    with connect(port_of(cluster), autocommit=False, prepare_threshold=0) as sql:
        for count in range(3):
            assert rows(sql, f'SELECT count(*) FROM "{topic}"') == [(count,)]
            cluster.quipu("append", topic, input="1")
        for error in errors.DivisionByZero, errors.InFailedSqlTransaction:
            with pytest.raises(error):
                sql.execute("SELECT 1 / 0")
        sql.rollback()
        assert rows(sql, "SELECT 1") == [(1,)]


def test_asyncpg_learns_the_types_of_parameters(url):
    async def ask():
        sql = await asyncpg.connect(url)
        query = """SELECT key, $3::int FROM airports
            WHERE timestamp < $1 AND data->'at'->>'state' = $2 AND key = ANY($5) LIMIT $4"""
        found = await sql.fetchrow(query, datetime.now(UTC), "NY", 7, 1, ["JFK"])
        await sql.close()
        return tuple(found)

    assert asyncio.run(ask()) == ("JFK", 7)


def test_pandas(url):
    engine = sqlalchemy.create_engine(url.replace("postgresql", "postgresql+psycopg"))
    frame = pandas.read_sql("SELECT key, timestamp, data FROM airports ORDER BY key", engine)
    assert (frame.timestamp[0].year, frame.data[0]["at"]) == (2013, {"state": "NJ"})
    assert "flights" in sqlalchemy.inspect(engine).get_table_names()
    engine.dispose()


def test_jdbc(url):
    address = f"jdbc:{url.replace('ann@', '')}?user=ann"
    printed = run("java", "-cp", "/usr/share/java/postgresql.jar", "Jdbc.java", address)
    assert printed.split() == ["VIEW", "timestamptz", *["EWR", "JFK"] * 7]


def test_what_grafanas_editor_asks(sql):
    path = "string_to_array(current_setting('search_path'), ',')"
    on_path = f"""quote_ident(table_schema) IN (SELECT trim(s[i])
        FROM generate_series(array_lower({path}, 1), array_upper({path}, 1)) AS i, {path} s)"""
    assert rows(sql, "SELECT current_setting('server_version_num')::int / 100") == [(1500,)]
    assert rows(sql, "SELECT extversion FROM pg_extension WHERE extname = 'timescaledb'") == []
    assert ("flights",) in rows(
        sql, f"SELECT table_name FROM information_schema.tables WHERE {on_path}"
    )
    columns = f"""SELECT quote_ident(column_name), data_type FROM information_schema.columns
        WHERE CASE WHEN array_length(parse_ident('flights'), 1) = 2
        THEN quote_ident(table_schema) = (parse_ident('flights'))[1]
        ELSE quote_ident(table_name) = 'flights' AND {on_path} END"""
    assert ("data", "json") in rows(sql, columns)


@pytest.mark.parametrize("target", ["'all.parquet'", "'all.csv' (HEADER)"])
def test_duckdb_reads_an_export_that_a_failed_one_leaves_alone(cluster, sql, target):
    cluster.quipu("sql", f"COPY departures TO {target}")
    with pytest.raises(AssertionError, match="Cannot cast"):
        cluster.quipu("sql", f"COPY (SELECT key::int FROM flights) TO {target}")
    query = "SELECT count(*), sum(delay), extract(epoch FROM max(timestamp)), max(event->>'dest')"
    file = cluster.folder / target.split("'")[1]
    assert duckdb.sql(f"{query} FROM '{file}'").fetchall() == rows(sql, f"{query} FROM departures")


def test_parquet_has_no_nanoseconds_and_refuses_intervals(cluster):
    cluster.quipu("sql", "COPY (SELECT ARRAY[now()] AS a, now()::time AS b) TO 'times.parquet'")
    schema = f"parquet_schema('{cluster.folder}/times.parquet')"
    types = duckdb.sql(f"SELECT converted_type FROM {schema} WHERE type = 'INT64'").fetchall()
    assert types == [("TIMESTAMP_MICROS",), ("TIME_MICROS",)]
    with pytest.raises(AssertionError, match="extract.epoch FROM a"):
        cluster.quipu("sql", "COPY (SELECT now() - now() AS a) TO 'spans.parquet'")


def test_the_commands_of_the_pages_work(tmp_path):
    pages = "".join((ROOT / page).read_text() for page in ("docs/sql.md", "README.md"))
    blocks = re.findall(r"^```(sh sql|sql)\n(.*?)^```", pages, re.M | re.S)
    assert len(blocks) > 3
    with Cluster(tmp_path, "--sql") as cluster:
        for language, block in blocks:
            script = f"quipu sql -- {shlex.quote(block)}" if language == "sql" else block
            script = script.replace("5433", str(port_of(cluster)))
            script = script.replace("curl localhost:9600", f"curl --fail {cluster.urls[0]}")
            cluster.run("bash", "-ec", script)
