"""Other people's clients with their default settings, exports, and the manual's commands."""

import asyncio
import re
import shlex
from datetime import UTC, date, datetime, timedelta
from decimal import Decimal
from pathlib import Path
from uuid import UUID

import asyncpg
import duckdb
import duckdb_extension_postgres_scanner
import pandas
import pexpect
import polars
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


def test_asyncpg_takes_lists_and_has_cursors(url):
    async def ask(cast):
        sql = await asyncpg.connect(url)
        query = f'SELECT offset * $2 FROM flights WHERE partition = 0 AND "offset" = ANY($1{cast})'
        async with sql.transaction(isolation="repeatable_read", readonly=True):
            found = [row[0] async for row in sql.cursor(query, [1, 2, 3], 10, prefetch=2)]
        await sql.close()
        return found

    assert asyncio.run(ask("")) == asyncio.run(ask("::int[]")) == [10, 20, 30]


@pytest.mark.parametrize("driver", ["psycopg", "psycopg2"])
def test_sqlalchemy_reflects_and_streams_for_pandas(url, driver):
    engine = sqlalchemy.create_engine(url.replace("postgresql", f"postgresql+{driver}"))
    frame = pandas.read_sql_table("airports", engine).sort_values("key", ignore_index=True)
    assert (frame.timestamp[0].year, frame.data[0]["at"]) == (2013, {"state": "NJ"})
    inspector, everything = sqlalchemy.inspect(engine), sqlalchemy.MetaData()
    assert "public" in inspector.get_schema_names()
    assert "flights" in inspector.get_table_names()
    assert "flight.departed" in inspector.get_view_definition("departures")
    everything.reflect(engine, views=True, only=["flights", "departures"])
    delay = everything.tables["departures"].c.delay
    assert str(delay.type) == "DOUBLE PRECISION"
    with engine.connect().execution_options(stream_results=True) as connection:
        chunks = pandas.read_sql(sqlalchemy.select(delay).limit(250), connection, chunksize=100)
        assert [len(chunk) for chunk in chunks] == [100, 100, 50]
    engine.dispose()


@pytest.mark.parametrize("engine", ["connectorx", "adbc"])
def test_polars(sql, url, engine):
    query = "SELECT timestamp, aircraft, flight, delay FROM departures ORDER BY 1, 2, 3 LIMIT 50"
    assert polars.read_database_uri(query, url, engine=engine).rows() == rows(sql, query)


def test_duckdb_attaches(sql, url):
    extension = next(Path(duckdb_extension_postgres_scanner.__path__[0]).rglob("*.duckdb_ext*"))
    with duckdb.connect(config={"autoinstall_known_extensions": False}) as duck:
        duck.execute(f"LOAD '{extension}'; ATTACH '{url}' AS quipu (TYPE postgres); USE quipu")
        for query in [
            "SELECT count(*) FROM flights",
            "SELECT key, data->'at'->>'state', year(timestamp) FROM airports ORDER BY 1",
            "SELECT carrier, sum(delay) FROM departures WHERE origin = 'JFK' GROUP BY 1 ORDER BY 1",
        ]:
            expected = rows(sql, query.replace("year(", "extract(year FROM "))
            assert duck.execute(query).fetchall() == expected


def test_a_cursor_goes_on_where_it_stopped_and_ends_with_its_transaction(sql):
    series = "FOR SELECT * FROM generate_series(1, 20000)"
    sql.execute(f"BEGIN; DECLARE a CURSOR {series}; DECLARE b CURSOR WITH HOLD {series}")
    assert rows(sql, "FETCH 9000 FROM a")[-1] == (9000,)
    assert rows(sql, "FETCH NEXT FROM a") == [(9001,)]
    sql.execute("COMMIT")
    assert rows(sql, "SELECT name FROM pg_catalog.pg_cursors") == [("b",)]
    assert len(rows(sql, "FETCH ALL FROM b")) == 20_000
    with pytest.raises(errors.InvalidCursorName):
        sql.execute("FETCH NEXT FROM a")


def test_an_export_warns_of_formulas_or_keeps_them_text(sql):
    notices = []
    sql.add_notice_handler(lambda notice: notices.append(notice.message_primary))
    for form, line in ("csv", b"=1,-1\n"), ("spreadsheet", b"'=1,-1\n"), ("text", b"=1\t-1\n"):
        with sql.cursor().copy(f"COPY (SELECT '=1' AS a, -1) TO STDOUT (FORMAT {form})") as copy:
            assert b"".join(copy) == line
    assert len(notices) == 1 and "formula" in notices[0]


def test_an_oid_means_the_same_table_in_each_server(cluster, sql):
    [(oid,)] = rows(sql, "SELECT format('%I.%I', 'public', 'departures')::regclass::oid")
    first = f"SELECT attname FROM pg_attribute WHERE attrelid = {oid} AND attnum = 2"
    assert cluster.lines("sql", first) == [{"attname": "aircraft"}]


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
