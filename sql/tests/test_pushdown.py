"""Conditions go to the nodes, and that changes no result."""

import json
import os
import random
import re

import pytest

from cluster import AIRCRAFT, FLIGHT, until
from servers import rows

SEED = int(os.environ.get("SEED", "1"))
ROUNDS = int(os.environ.get("ROUNDS", "300"))
TEXTS = [
    "a",
    "b",
    "",
    "7",
    "7.0",
    "true",
    "null",
    "é😀",
    '" || true || "',
    "\\xff",
    "it's\n",
    "[7]",
]
VALUES = [
    *map(json.dumps, TEXTS),
    *["7", "7.0", "7.4", "6.5", "-0.0", "0", "-3", "7e0", "1e999", "18446744073709551615"],
    *["true", "null", "[7]", '{"a":7}', '{"a":"b"}', '"\\u0061"', '"\\ud800"'],
]
FIELDS = ["data->>'a'", "data->>'b\"'", "data->'a'->>'a'"]
MIDNIGHT_MS = 1_357_000_000_000 - 1_600_000


def record(rng):
    fields = rng.choices(['"a"', '"b\\""', '"\\u0061"'], k=rng.randrange(4))
    data = "{" + ",".join(f"{name}: {rng.choice(VALUES)}" for name in fields) + "}"
    return rng.choice([{"key_base64": "/w=="}, {}, *({"key": it} for it in TEXTS)]) | {
        "partition": rng.randrange(3),
        "timestamp_ms": MIDNIGHT_MS + rng.randrange(10),
        "headers": [[it, rng.choice(TEXTS)] for it in rng.choices(["ce_id", "ce_type"], k=2)],
        "value": rng.choice([data] * 12 + [None, "", data[:-1], "\ufeff" + data, "7"]),
    }


def condition(rng, depth):
    if depth:
        left, right = (condition(rng, rng.randrange(depth)) for _ in range(2))
        return f"({left} {rng.choice(['AND', 'AND', 'OR', 'AND NOT', 'OR NOT'])} {right})"
    texts = ["'" + text.replace("'", "''") + "'" for text in TEXTS]
    times = [f"'2013-01-01 00:00:00.{it}'" for it in ("0", "003", "0035", "009")]
    numeric = rng.choice(["int", "bigint", "float", "real", "numeric", "numeric(5, 0)"])
    column, values = rng.choice(
        [
            (rng.choice(["partition", '"offset"']), ["-1", "0", "1", "2", "1.5", "50"]),
            ("timestamp", times + [f"{it}::timestamptz" for it in times]),
            (rng.choice(["key", "id", "type"]), texts),
            (rng.choice(FIELDS), texts),
            (f"TRY_CAST({rng.choice(FIELDS)} AS {numeric})", ["7", "0", "-3", "7.4", "6.5"]),
        ]
    )
    operator = rng.choice(["=", "=", "=", "<>", "<", "<=", ">", ">=", "IN", "IS NULL"])
    operands = {"IN": f"({', '.join(rng.choices([*values, 'NULL'], k=4))})", "IS NULL": ""}
    return f"{column} {operator} {operands.get(operator, rng.choice(values))}"


def assert_same(sql, query):
    sql.execute("SET enable_pushdown = off")
    expected = sorted(rows(sql, query))
    sql.execute("SET enable_pushdown = on")
    again = f"SEED={SEED} ROUNDS={ROUNDS} bash scripts/sql.sh test_pushdown.py"
    for copies in "off", "on":
        sql.execute(f"SET enable_copy = {copies}")
        assert sorted(rows(sql, query)) == expected, f"{query}\n{again}"
    return expected


def test_generated_conditions_on_late_and_mixed_events(cluster, sql):
    rng = random.Random(SEED)
    topics = [cluster.topic(events="indexed"), cluster.topic(keys="")]
    for topic in topics * 4:
        lines = "\n".join(json.dumps(record(rng)) for _ in range(100))
        cluster.quipu("append", topic, "-i", "json", input=lines)
    matched = 0
    for _ in range(ROUNDS):
        source = f'"{rng.choice(topics)}" WHERE {condition(rng, rng.randrange(3))}'
        matched += bool(assert_same(sql, f'SELECT partition, "offset" FROM {source}'))
    assert matched > ROUNDS / 2
    log = (cluster.folder / ".quipu/sql.log").read_text()
    assert not any(topic in log for topic in topics), log


@pytest.mark.parametrize(
    ("source", "shown"),
    [
        (f"flights WHERE id = '{FLIGHT}'", "index=id"),
        (f"flights WHERE key IN ('{AIRCRAFT}', 'N14228')", "index=key"),
        ("flights WHERE partition = 2 AND offset < 9", "partitions=1, offsets=0..9"),
        ("flights WHERE timestamp BETWEEN '2013-01-02' AND '2013-01-02 01:00:00'", "=timestamp"),
        ("flights WHERE timestamp > '2013-01-09'::timestamptz - interval '1 day'", "=timestamp"),
        ("flights WHERE timestamp >= date '2013-01-08'", "index=timestamp"),
        ("flights WHERE type = 'flight.cancelled'", "= 'flight.cancelled'"),
        ("departures WHERE carrier IN ('UA', 'AA') AND delay BETWEEN 100 AND 200", "carrier"),
        (f"state('flights') WHERE key = '{AIRCRAFT}'", "index=key"),
    ],
)
def test_a_scan_gets_only_the_rows_that_match(sql, source, shown):
    [(count,)] = assert_same(sql, f"SELECT count(*) FROM {source}")
    [scan] = rows(sql, f"EXPLAIN ANALYZE SELECT * FROM {source}")[-1]
    assert shown in scan
    assert re.search(rf"output_rows={count}\b", scan), count


def test_events_are_found_by_their_tags(cluster, sql):
    topic = cluster.topic(1, tags="indexed")
    for tags in ["a", "b"], ["b"], [], ["c", "a"]:
        cluster.quipu("append", topic, *(f"--tag={tag}" for tag in tags), input="1")
    assert rows(sql, f'SELECT _tags FROM "{topic}" WHERE offset > 1') == [([],), (["c", "a"],)]
    for where, offsets, is_indexed in [
        ("'a' = ANY(_tags)", [0, 3], True),
        ("'a' = ANY(_tags) AND 'b' = ANY(_tags)", [0], True),
        ("('c' = ANY(_tags) OR 'b' = ANY(_tags)) AND offset > 0", [1, 3], True),
        ("'c' = ANY(_tags) OR offset = 2", [2, 3], False),
        ("NOT 'a' = ANY(_tags)", [1, 2], False),
        ("_tags @> ARRAY['a', 'c']", [3], False),
    ]:
        query = f'SELECT offset FROM "{topic}" WHERE {where}'
        assert assert_same(sql, query) == [(offset,) for offset in offsets]
        assert ("index=tag" in str(rows(sql, f"EXPLAIN {query}"))) == is_indexed, where


def test_an_event_beyond_a_filters_limits_is_read_without_the_filter(cluster, sql):
    topic = cluster.topic(1)
    cluster.quipu("append", topic, input='{"a":' + "[" * 200 + "]" * 200 + '}\n{"a":"x"}')
    assert assert_same(sql, f"""SELECT offset FROM "{topic}" WHERE data->>'a' = 'x'""") == [(1,)]


def test_a_key_is_found_after_compaction_and_not_after_erasure(cluster, sql):
    topic = cluster.topic(1, **{"cleanup.policy": "compact", "max.compaction.lag.ms": "1"})
    cluster.quipu("append", topic, "-K", ":", input="a:1\nb:2\na:3")
    until(lambda: rows(sql, f'SELECT count(*) FROM "{topic}"') == [(2,)])
    cluster.quipu("erase", topic, "--key", "b", "--yes")
    assert assert_same(sql, f"""SELECT data FROM "{topic}" WHERE key IN ('a', 'b')""") == [(3,)]
