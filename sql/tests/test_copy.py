"""The columnar copy changes no answer, and keeps nothing that the cluster has removed."""

import json
import random
import shutil
import time

import psycopg
import pyarrow.parquet
import pytest
from confluent_kafka import Producer

from cluster import Cluster, until
from servers import connect, copy_folder, is_copied, port_of, rows, server
from test_pushdown import ROUNDS, SEED, VALUES, condition, record

MARK = "the-marked-value"
NUMBERS = ["1", "-7", "2147483647", "2147483648", "1.0", "0.1", "-0.0", "1e308", "9007199254740993"]
RESULTS = [
    "*",
    "\"offset\", data->>'a', data->>'n', data->>'absent', data->'n'",
    *(f"TRY_CAST(data->>'n' AS {it})" for it in ("int", "bigint", "float", "real", "numeric")),
    *(f"(data->>'n')::{it}" for it in ("int", "bigint", "float")),
    "count(*), count(data->>'a'), max(TRY_CAST(data->>'n' AS float)), min(timestamp)",
    "CASE WHEN jsonb_typeof(data->'n') = 'number' THEN (data->>'n')::float END",
]


def answer(sql, query):
    """The rows as texts, which tell 0 from -0; or the kind of the error."""
    try:
        return sorted(map(repr, rows(sql, query)))
    except psycopg.DataError as error:
        return type(error)


def both_answers(sql, query):
    sql.execute("SET enable_copy = off")
    of_log = answer(sql, query)
    sql.execute("RESET enable_copy")
    return of_log, answer(sql, query)


def assert_same(sql, topic):
    of_log, of_copy = both_answers(sql, f"SELECT *, data->>'n' FROM \"{topic}\"")
    assert of_copy == of_log
    return of_copy


def fill(cluster, sql, topic, count=300):
    """Appends to the first partition, and waits until the copy has it."""
    events = ({"key": f"k{n % 9}", "value": json.dumps({"n": n})} for n in range(count))
    lines = "\n".join(json.dumps(it | {"partition": 0}) for it in events)
    cluster.quipu("append", topic, "-i", "json", input=lines)
    wait_until_copied(sql, topic)


def wait_until_copied(sql, topic):
    until(lambda: is_copied(sql, topic))


def files(cluster, topic):
    topic_id = cluster.lines("topic", "describe", topic)[0]["topic_id"]
    return sorted(copy_folder(cluster).glob(f"quipu-sql/*/{topic_id}/*/*/*"))


def has_mark(cluster):
    each = copy_folder(cluster).rglob("*.parquet*")
    return any(MARK in str(pyarrow.parquet.read_table(it).to_pylist()) for it in each)


def is_erased(cluster):
    return all(it["done_ms"] for it in cluster.lines("erasures"))


def test_generated_queries_on_mixed_types_huge_numbers_and_absent_fields(cluster, sql):
    rng, topic = random.Random(SEED), cluster.topic(keys="")
    # Files without the field, with whole numbers only, and with anything; then a tail in the log.
    for numbers, count in (
        ([], 300),
        (["1", "-7"], 1500),
        (NUMBERS * 9 + VALUES, 300),
        (NUMBERS, 30),
    ):
        events = [record(rng) for _ in range(count)]
        for event in events:
            if numbers and rng.random() < 0.7:
                event["value"] = f'{{"n": {rng.choice(numbers)}, "a": {rng.choice(VALUES)}}}'
        cluster.quipu("append", topic, "-i", "json", input="\n".join(map(json.dumps, events)))
        if count > 30:
            wait_until_copied(sql, topic)
    answered = 0
    for _ in range(ROUNDS):
        where = rng.choice(['"offset" < 400', "true", *(condition(rng, it) for it in range(3))])
        query = f'SELECT {rng.choice(RESULTS)} FROM "{topic}" WHERE {where}'
        of_log, of_copy = both_answers(sql, query)
        assert of_copy == of_log, f"{query}\nSEED={SEED} bash scripts/sql.sh test_copy.py"
        answered += isinstance(of_log, list) and bool(of_log)
    assert answered > ROUNDS / 2


def test_a_condition_keeps_the_same_rows_from_a_cast(cluster, sql):
    topic = cluster.topic(1)
    cluster.quipu("append", topic, input='{"n":true,"of":"a"}\n{"n":7,"of":"b"}\nno JSON\n' * 50)
    wait_until_copied(sql, topic)
    warnings = []
    sql.add_notice_handler(lambda it: warnings.append(it.message_primary))
    for where in "(data->>'n')::int > 5", "(data->>'n')::int % 2 = 1 AND data->>'of' = 'b'", "true":
        of_log, of_copy = both_answers(sql, f'SELECT data FROM "{topic}" WHERE {where}')
        assert of_copy == of_log and len(of_log) >= 50
    assert len(warnings) == 6 and len(set(warnings)) == 1, warnings


@pytest.mark.parametrize("fault", ["lost", "cut short", "a bit of a column", "a bit of the footer"])
def test_a_damaged_file_costs_only_time_and_is_written_again(cluster, sql, fault):
    topic = cluster.topic(1)
    fill(cluster, sql, topic)
    expected, [file] = assert_same(sql, topic), files(cluster, topic)
    content = bytearray(file.read_bytes())
    content[10 if "column" in fault else -20] ^= 1
    file.write_bytes(content[:100] if fault == "cut short" else content)
    if fault == "lost":
        file.unlink()
    assert assert_same(sql, topic) == expected
    wait_until_copied(sql, topic)
    assert assert_same(sql, topic) == expected


def test_small_files_are_merged(cluster, sql):
    topic = cluster.topic(1)
    for _ in range(4):
        fill(cluster, sql, topic, 100)
    until(lambda: len(files(cluster, topic)) == 1)
    assert len(assert_same(sql, topic)) == 400


def test_an_erased_value_is_in_no_result_at_once_and_in_no_file_at_the_end(cluster, sql):
    topic = cluster.topic(1)
    cluster.quipu("append", topic, "--key", "ada", input=json.dumps({"n": MARK}))
    with server(cluster) as (port, _), connect(port) as other:
        fill(cluster, other, topic)
    [file] = files(cluster, topic)
    content = file.read_bytes()
    assert has_mark(cluster)
    # No server that has the topic is running.
    cluster.quipu("erase", topic, "--key", "ada", "--now", "--yes")
    assert is_erased(cluster) and not has_mark(cluster)

    # An upload that arrives after the end is not read, and is deleted within a minute.
    file.parent.mkdir(parents=True, exist_ok=True)
    file.write_bytes(content)
    assert MARK not in str(assert_same(sql, topic))
    until(lambda: not file.exists(), 120)

    wait_until_copied(sql, topic)
    cluster.quipu("erase", topic, "--key", "k1", "--yes")
    assert len(assert_same(sql, topic)) == 300 - 34


def test_a_running_statement_obeys_a_later_erasure(cluster, sql):
    # Far more than a statement reads ahead.
    topic, value = cluster.topic(1), json.dumps("x" * 16_000)
    cluster.quipu("append", topic, input=f"{value}\n" * 6_000)
    cluster.quipu("append", topic, "--key", "ada", input=f'"{MARK}"\n' * 100)
    wait_until_copied(sql, topic)
    found = sql.cursor().stream(f'SELECT key, data FROM "{topic}"')
    next(found)
    cluster.quipu("erase", topic, "--key", "ada", "--yes")
    time.sleep(1)
    assert [key for key, _ in found] == [None] * 5_999


def test_an_erasure_ends_the_open_cursors_of_its_topic(cluster, sql):
    topic, other = cluster.topic(1), cluster.topic(1)
    cluster.quipu("append", topic, "--key", "ada", input=f'"{MARK}"\n' * 10)
    sql.execute(f'DECLARE held CURSOR WITH HOLD FOR SELECT data FROM "{topic}" ORDER BY "offset"')
    cluster.quipu("erase", other, "--key", "ada", "--yes")
    time.sleep(1)
    assert rows(sql, "FETCH 1 FROM held") == [(MARK,)]
    cluster.quipu("erase", topic, "--key", "ada", "--yes")
    time.sleep(1)
    with pytest.raises(psycopg.errors.SerializationFailure, match="a key was erased"):
        sql.execute("FETCH ALL FROM held")


def test_the_copy_ends_before_a_value_that_lacks_its_schema(cluster, sql):
    topic = cluster.topic(1)
    cluster.quipu("append", topic, input=f'"{"x" * 16_000}"\n' * 200)
    cluster.quipu("append", topic, "-i", "json", input='{"value_base64": "AAAAAAEC"}')
    assert len(assert_same(sql, topic)) == 201
    [file] = until(lambda: [it for it in files(cluster, topic) if it.suffix == ".parquet"])
    assert 100 < int(file.name.split("_")[1]) <= 200


def test_trims_new_paths_aborts_and_a_new_topic_hold_at_once(cluster, sql):
    topic, address = cluster.topic(1), f"127.0.0.1:{cluster.nodes()[0]['kafka_port']}"
    producer = Producer({"bootstrap.servers": address, "transactional.id": topic})
    producer.init_transactions()
    producer.begin_transaction()
    for _ in range(100):
        producer.produce(topic, "1", "aborted")
    producer.flush()
    producer.abort_transaction()
    fill(cluster, sql, topic)
    assert len(assert_same(sql, topic)) == 300
    cluster.quipu("partition", "trim", topic, 0, "--before", 201, "--yes")
    assert len(assert_same(sql, topic)) == 200
    cluster.quipu("topic", "set", topic, "event.id.path=.n")
    assert both_answers(sql, f'SELECT count(id) FROM "{topic}"') == (["(200,)"], ["(200,)"])
    wait_until_copied(sql, topic)
    assert rows(sql, f'SELECT count(id) FROM "{topic}"') == [(200,)]
    old = files(cluster, topic)
    cluster.quipu("topic", "rm", topic, "--yes")
    cluster.topic(1, topic)
    with connect(port_of(cluster)) as fresh:
        fill(cluster, fresh, topic, 500)
        assert len(assert_same(fresh, topic)) == 500
    until(lambda: not any(it.exists() for it in old), 120)


def test_a_topic_that_was_compacted_has_no_copy(cluster, sql):
    topic = cluster.topic(1)
    fill(cluster, sql, topic)
    cluster.quipu("topic", "set", topic, "cleanup.policy=compact", "max.compaction.lag.ms=1")
    until(lambda: len(rows(sql, f'SELECT key FROM "{topic}"')) == 9)
    cluster.quipu("topic", "set", topic, "cleanup.policy=delete")
    assert len(assert_same(sql, topic)) == 9


def test_an_erasure_waits_for_the_store_and_queries_do_not(tmp_path):
    with Cluster(tmp_path, "--sql") as cluster, connect(port_of(cluster)) as sql:
        folder, topic = copy_folder(cluster), cluster.topic(1)
        cluster.quipu("cluster", "set", f"sql.copy.url={folder}")
        cluster.quipu("append", topic, "--key", "ada", input=json.dumps({"n": MARK}))
        fill(cluster, sql, topic)
        folder.rename(tmp_path / "away")
        assert len(assert_same(sql, topic)) == 301
        cluster.quipu("cluster", "restart", 1)
        cluster.quipu("cluster", "set", "erase.within.ms=1000")
        cluster.quipu("erase", topic, "--key", "ada", "--yes")
        until(lambda: "has lost" in str(cluster.lines("erasures")[0]["missing"]))
        assert not is_erased(cluster)
        (tmp_path / "away").rename(folder)
        until(lambda: is_erased(cluster))
        assert not has_mark(cluster)

        wait_until_copied(sql, topic)
        cluster.quipu("cluster", "set", "sql.copy.url=")
        until(lambda: not list(folder.rglob("*.parquet")))
        assert len(assert_same(sql, topic)) == 300


def test_an_erasure_waits_for_the_previous_place_although_all_nodes_restart(tmp_path):
    with Cluster(tmp_path, "--sql") as cluster:
        folder, topic = copy_folder(cluster), cluster.topic(1)
        cluster.quipu("cluster", "set", f"sql.copy.url={folder}", "erase.within.ms=1000")
        cluster.quipu("append", topic, "--key", "ada", input=json.dumps({"n": MARK}))
        with connect(port_of(cluster)) as sql:
            fill(cluster, sql, topic)
        folder.rename(tmp_path / "away")
        cluster.quipu("cluster", "set", "sql.copy.url=")
        cluster.quipu("cluster", "down")
        cluster.quipu("cluster", "up")
        cluster.quipu("erase", topic, "--key", "ada", "--yes")
        until(lambda: "sql.copy.previous.url" in str(cluster.lines("erasures")[0]["missing"]))
        assert not is_erased(cluster)
        (tmp_path / "away").rename(folder)
        until(lambda: is_erased(cluster))
        assert not has_mark(cluster)
        until(lambda: str(folder) not in cluster.quipu("cluster", "settings"))


def test_a_place_must_be_writable_and_can_be_confirmed_after_it_was_emptied(tmp_path):
    with Cluster(tmp_path, "--sql") as cluster, connect(port_of(cluster)) as sql:
        folder, topic = copy_folder(cluster), cluster.topic(1)
        with pytest.raises(AssertionError, match="sql.copy.url: the object store has failed"):
            cluster.quipu("cluster", "set", f"sql.copy.url={tmp_path}/.quipu/cluster.json/copy")
        cluster.quipu("cluster", "set", f"sql.copy.url={folder}")
        shutil.rmtree(folder)
        cluster.quipu("cluster", "set", f"sql.copy.url={folder}")
        fill(cluster, sql, topic)


def test_a_restored_cluster_does_not_take_the_copy_of_the_first(tmp_path):
    folders, store = [tmp_path / it for it in ("first", "second")], tmp_path / "backup"
    for folder in folders:
        folder.mkdir()
    with Cluster(folders[0]) as first, Cluster(folders[1]) as second:
        first.quipu("cluster", "set", f"sql.copy.url={copy_folder(first)}", "num.partitions=77")
        first.quipu("backup", "enable", store)
        first.quipu("backup", "now")
        second.quipu("restore", "--from", store, "--rehearse")
        settings = second.quipu("cluster", "settings")
        assert "77" in settings and str(copy_folder(first)) not in settings


def test_data_directories_from_a_copy_have_other_records_at_the_same_offsets(tmp_path):
    with Cluster(tmp_path, "--sql") as cluster:
        topic, own = cluster.topic(1), tmp_path / ".quipu"
        cluster.quipu("cluster", "set", f"sql.copy.url={copy_folder(cluster)}")
        cluster.quipu("cluster", "down")
        shutil.copytree(own, tmp_path / "saved")
        cluster.quipu("cluster", "up", "--sql")
        with connect(port_of(cluster)) as sql:
            fill(cluster, sql, topic)
        cluster.quipu("cluster", "down")
        shutil.rmtree(own)
        (tmp_path / "saved").rename(own)
        cluster.quipu("cluster", "up", "--sql")
        cluster.quipu("append", topic, input='{"n":"other"}\n' * 400)
        with connect(port_of(cluster)) as sql:
            assert rows(sql, f"SELECT DISTINCT data->>'n' FROM \"{topic}\"") == [("other",)]
            wait_until_copied(sql, topic)


def test_a_copy_needs_the_permission_to_read_its_topic(tmp_path):
    with Cluster(tmp_path, "--secure", "--sql") as cluster:
        cluster.quipu("cluster", "set", f"sql.copy.url={copy_folder(cluster)}")
        topic, rule = cluster.topic(1, "secret"), ["ann", "read", "topic:secret"]
        cluster.quipu("user", "add", "ann", "--no-password")
        cluster.quipu("acl", "add", "ann", "describe", "topic:secret")
        cluster.quipu("acl", "add", *rule)
        token = cluster.quipu("token", "add", "ann").strip()
        with connect(port_of(cluster), password=token) as sql:
            fill(cluster, sql, topic)
            cluster.quipu("acl", "rm", *rule)
            with pytest.raises(psycopg.errors.InsufficientPrivilege):
                until(lambda: not rows(sql, "SELECT data FROM secret"), 5)
