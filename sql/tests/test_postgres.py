"""The same queries give the same columns and rows here and in PostgreSQL."""

import json
import random
from datetime import UTC, datetime
from decimal import Decimal
from pathlib import Path

import pytest

from conftest import VIEW
from generated import Query
from servers import COLUMNS, postgres
from values import SEED, agree, texts_of

QUERIES = (Path(__file__).parent / "queries.sql").read_text().split(";\n")[:-1]
GENERATED = 100


@pytest.fixture(scope="module")
def reference(cluster):
    with postgres() as connection:
        for topic in "flights", "airports":
            connection.execute(f"CREATE TABLE {topic} ({COLUMNS})")
            with connection.cursor().copy(f"COPY {topic} FROM STDIN") as copy:
                for record in cluster.lines("read", topic):
                    copy.write_row(row_of(record))
        connection.execute(VIEW)
        connection.execute("""CREATE FUNCTION time_bucket(interval, timestamptz)
            RETURNS timestamptz RETURN date_bin($1, $2, '2000-01-03T00:00:00Z')""")
        yield connection


def row_of(record):
    headers = dict(record["headers"])
    time = datetime.fromtimestamp(record["timestamp_ms"] / 1000, UTC)
    attributes = [headers.get(f"ce_{name}") for name in ("id", "type", "source", "subject")]
    position = record["partition"], record["offset"], time, record["key"]
    return *position, *attributes, json.dumps(headers), record["value"]


def answer(connection, query, binary=False):
    cursor = connection.execute(query, binary=binary)
    rounded = [
        [round(float(it), 7) if isinstance(it, float | Decimal) else it for it in row]
        for row in cursor
    ]
    return [column.name for column in cursor.description], rounded


@pytest.mark.parametrize("query", QUERIES, ids=range(len(QUERIES)))
def test_a_query_has_the_rows_of_postgres(sql, reference, query):
    for zone, pushes_down, copies, binary in [
        ("UTC", "on", "on", False),
        ("UTC", "on", "off", False),
        ("Asia/Kolkata", "off", "on", True),
    ]:
        reference.execute(f"SET TIME ZONE '{zone}'")
        sql.execute(f"SET TIME ZONE '{zone}'; SET enable_pushdown = {pushes_down}")
        sql.execute(f"SET enable_copy = {copies}")
        expected = answer(reference, query)
        assert expected[1]
        assert answer(sql, query, binary) == expected, (query, zone, copies)


@pytest.mark.parametrize("copies", ["on", "off"])
def test_the_queries_have_those_rows_while_a_node_is_killed(cluster, sql, reference, copies):
    reference.execute("SET TIME ZONE 'UTC'")
    sql.execute(f"SET enable_copy = {copies}")
    cluster.quipu("partition", "move-leader", "flights", 0, "--to", 2)
    with cluster.killed(1):
        for query in QUERIES:
            assert answer(sql, query) == answer(reference, query), query


@pytest.mark.parametrize("form", ["quoted", "text", "typed"])
def test_a_generated_query_has_the_rows_of_postgres(sql, reference, form):
    chance, wrong, answered = random.Random(f"{SEED} {form}"), [], 0
    for connection in sql, reference:
        connection.execute("SET TIME ZONE 'America/New_York'")
    for number in range(GENERATED):
        query = Query(chance, form)
        sql.execute(f"SET enable_copy = {'on' if number % 2 else 'off'}")
        ours, theirs = (texts_of(it, query.sql, query.parameters) for it in (sql, reference))
        if isinstance(theirs, list):
            answered += 1
            if not agree(ours, theirs):
                wrong.append(f"{query.sql} {query.parameters}: {ours}, not {theirs}")
    assert not wrong, "\n".join([f"SEED={SEED} scripts/sql.sh test_postgres.py", *wrong])
    assert answered > GENERATED * 0.8
