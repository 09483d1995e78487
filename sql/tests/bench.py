"""quipu-sql beside PostgreSQL with JSONB and indexes, on the same events (make bench-sql)."""

import argparse
import re
import statistics
import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

import duckdb
import pytest

from cluster import Cluster, until
from servers import connect, copy_folder, postgres, rows, server

RULE = "|---" * 4 + "|"
CHUNK = 1_000_000
# They span 100 days, and each key has 100 of them.
EVENTS = """CREATE OR REPLACE TABLE chunk AS SELECT '1.0' AS specversion, '/' AS source,
    strftime(epoch_ms(1356998400000 + 8640000000 * n // {all}), '%Y-%m-%dT%H:%M:%S.%gZ') AS time,
    'k' || n % ({all} // 100) AS subject, 'e' || n AS id,
    ['position', 'status', 'alarm'][1 + (hash(n) % 3)::int] AS type,
    json_object('processor_id', hash(n + {all}) % 10, 'type', type,
        'speed', hash(n + 2 * {all}) / 2 ** 64) AS data
    FROM range({start}, {end}) AS numbers(n)"""
VIEW = """CREATE VIEW events AS SELECT timestamp, (data->>'processor_id')::int AS processor_id,
    (data->>'speed')::float AS speed, data AS event FROM log"""
ONE_DAY = """SELECT COUNT(*) AS count, AVG(speed) AS avg_speed FROM events e
    WHERE e.processor_id = 7 AND e.event->>'type' = 'position'
    AND e.timestamp >= '{}' AND e.timestamp <= '{}'"""
BY_TYPE = "SELECT type, count(*), avg((data->>'speed')::float) FROM log GROUP BY 1 ORDER BY 1"
OF_FILES = """SELECT type, count(*), avg("float:speed") FROM read_parquet('{}/**/*.parquet')
    GROUP BY 1 ORDER BY 1"""
QUERIES = {
    "1 % of the time, early": ONE_DAY.format("2013-01-02", "2013-01-03"),
    "1 % of the time, the last": ONE_DAY.format("2013-04-10", "2013-04-11"),
    "count and mean by type": BY_TYPE,
    "one key's 100 events": "SELECT id, data->>'speed' FROM log WHERE key = 'k7' ORDER BY id",
    "one event by its id": "SELECT key, data->>'speed' FROM log WHERE id = 'e7777'",
}


def load(cluster, reference, count):
    cluster.topic(6, "log", events="indexed")
    reference.execute(
        "CREATE TABLE log (timestamp timestamptz, key text, id text, type text, data jsonb)"
    )
    events, table = cluster.folder / "chunk.json", cluster.folder / "chunk.csv"
    for start in range(0, count, CHUNK):
        duckdb.execute(EVENTS.format(start=start, end=min(start + CHUNK, count), all=count))
        duckdb.execute(f"COPY chunk TO '{events}'")
        cluster.quipu("append", "log", "--cloudevents", "--key-path=.subject", "--file", events)
        duckdb.execute(f"COPY (SELECT time, subject, id, type, data FROM chunk) TO '{table}'")
        with reference.cursor().copy("COPY log FROM STDIN (FORMAT csv, HEADER)") as copy:
            copy.write(table.read_bytes())
    for statement in (
        *(f"CREATE INDEX ON log ({it})" for it in ("timestamp", "key", "id")),
        "VACUUM ANALYZE",
        VIEW,
    ):
        reference.execute(statement)
    cluster.quipu("sql", VIEW)


@contextmanager
def appending(cluster, topic):
    """Appends about 1,000 events a second, which no query's result has."""
    event = {"specversion": "1.0", "source": "/", "type": "~", "data": {"type": "~", "speed": 1}}
    stop = threading.Event()

    def append():
        while not stop.wait(0.1):
            now = time.time_ns()
            events = [event | {"id": f"{now}-{it}", "subject": f"new{it}"} for it in range(100)]
            batch = {"Content-Type": "application/cloudevents-batch+json"}
            cluster.call("POST", f"topics/{topic}/events", events, batch)

    with ThreadPoolExecutor() as pool:
        appended = pool.submit(append)
        try:
            yield
        finally:
            stop.set()
        appended.result()


def peak_mib(process):
    return (
        int(re.search(r"VmHWM:\s*(\d+)", Path(f"/proc/{process.pid}/status").read_text())[1]) >> 10
    )


def write_copy(cluster, topic, count):
    def files():
        return [it for it in folder.rglob("*.parquet") if it.parents[2] not in others]

    def is_complete():
        names = [(it.parent, it.name.split("_")) for it in files()]
        ends = dict(sorted((partition, int(name[1])) for partition, name in names))
        return sum(ends.values()) >= count - 6 * 4_096

    folder = copy_folder(cluster)
    others = {it.parents[2] for it in folder.rglob("*.parquet")}
    with server(cluster) as (port, process), connect(port) as sql:
        began = time.perf_counter()
        rows(sql, f"SELECT 1 FROM {topic} LIMIT 1")
        until(is_complete, 3_600)
        size = sum(it.stat().st_size for it in files()) // count
        seconds, peak = time.perf_counter() - began, peak_mib(process)
        print(
            f"| writing the copy of {topic} | {seconds:.0f} s, {size} B an event, {peak} MiB | | |"
        )


def measure(connection, query):
    """The values, and the ms that they took."""
    began = time.perf_counter()
    found = rows(connection, query)
    ms = 1000 * (time.perf_counter() - began)
    return [value for row in found if row[0] != "~" for value in row], ms


def compare(name, sql, reference, query, their_query=None):
    """Prints the medians of alternating runs, and the first run of each."""
    ours, theirs = [], []
    for _ in range(6 if "by type" in name else 22):
        found, our_ms = measure(sql, query)
        expected, their_ms = measure(reference, their_query or query)
        if their_query:
            # Their events are not all the same, so only the means are compared.
            assert expected and found[2::3] == pytest.approx(expected[2::3], 0.01), name
        else:
            assert expected and found == pytest.approx(expected), name
        ours.append(our_ms)
        theirs.append(their_ms)
    medians = [statistics.median(times[1:]) for times in (ours, theirs)]
    cells = [
        f"{ms:.1f} ms ({times[0]:.0f})" for ms, times in zip(medians, (ours, theirs), strict=True)
    ]
    print(f"| {name} | {' | '.join(cells)} | {medians[0] / medians[1]:.2f} |", flush=True)


def beside_postgres(cluster, count):
    with postgres() as reference:
        load(cluster, reference, count)
        print(f"| {count:,} events | Quipu (first run) | PostgreSQL | ratio |\n{RULE}")
        write_copy(cluster, "log", count)
        with server(cluster) as (port, process), connect(port) as sql:
            # Before the appends, whose merges would delete files that DuckDB has listed.
            of_files = OF_FILES.format(copy_folder(cluster))
            compare("by type, beside DuckDB", sql, duckdb.connect(), BY_TYPE, of_files)
        with appending(cluster, "log"), server(cluster) as (port, process), connect(port) as sql:
            for name, query in QUERIES.items():
                compare(name, sql, reference, query)
            print(f"| peak memory | {peak_mib(process)} MiB | | |")
            sql.execute("SET enable_copy = off")
            compare("by type, without the copy", sql, reference, BY_TYPE)


def scale(cluster, count):
    """Compares `count` events with ten times as many, each topic on a server of its own."""
    # So that they load fast, they are plain JSON with one replica, and one chunk is repeated.
    chunk, file = min(CHUNK, count), cluster.folder / "chunk.json"
    count -= count % chunk
    duckdb.execute(EVENTS.format(start=0, end=chunk, all=count))
    lines = duckdb.execute("SELECT data FROM chunk").fetchall()
    file.write_text("".join(f"{line}\n" for (line,) in lines))
    print(f"| | {10 * count:,} events (first run) | {count:,} | ratio |\n{RULE}")
    for topic, size in ("log", count), ("large", 10 * count):
        cluster.quipu("topic", "create", topic, "-p6", "-r1", "--set=event.type.path=.type")
        for _ in range(size // chunk):
            cluster.quipu("append", topic, "--compression=lz4", "--file", file)
        write_copy(cluster, topic, size)
    with (
        appending(cluster, "log"),
        appending(cluster, "large"),
        server(cluster) as (port, process),
        server(cluster) as (small_port, small_process),
        connect(port) as sql,
        connect(small_port) as small,
    ):
        query = BY_TYPE.replace("FROM log", "FROM large")
        compare("count and mean by type", sql, small, query, BY_TYPE)
        assert sum(measure(sql, query)[0][1::3]) == 10 * count
        peaks = [peak_mib(process), peak_mib(small_process)]
        print(f"| peak memory | {peaks[0]} MiB | {peaks[1]} MiB | {peaks[0] / peaks[1]:.2f} |")


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--events", type=int, default=10_000_000)
    parser.add_argument("--scale", action="store_true", help="compare with ten times as many")
    arguments = parser.parse_args()
    with tempfile.TemporaryDirectory() as folder, Cluster(Path(folder)) as cluster:
        cluster.quipu("cluster", "set", f"sql.copy.url={copy_folder(cluster)}")
        (scale if arguments.scale else beside_postgres)(cluster, max(10_000, arguments.events))


if __name__ == "__main__":
    main()
