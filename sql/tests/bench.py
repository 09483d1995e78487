"""quipu-sql beside PostgreSQL with JSONB and indexes, on the same events (make bench-sql)."""

import argparse
import json
import random
import re
import statistics
import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from datetime import UTC, datetime, timedelta
from pathlib import Path

import duckdb
import pytest

from cluster import Cluster, until
from servers import connect, copy_folder, postgres, rows, server

START, DAYS = datetime(2013, 1, 1, tzinfo=UTC), 100
CHUNK = 100_000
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
    rng = random.Random(1)
    cluster.topic(6, "log", events="indexed")
    reference.execute(
        "CREATE TABLE log (timestamp timestamptz, key text, id text, type text, data jsonb)"
    )
    for start in range(0, count, CHUNK):
        lines = []
        with reference.cursor().copy("COPY log FROM STDIN") as copy:
            for number in range(start, min(start + CHUNK, count)):
                at = START + timedelta(milliseconds=DAYS * 86_400_000 * number // count)
                kind, key = rng.choice(["position", "status", "alarm"]), number % (count // 100)
                event = {
                    "time": at.isoformat(),
                    "subject": f"k{key}",
                    "id": f"e{number}",
                    "type": kind,
                }
                data = {"processor_id": rng.randrange(10), "type": kind, "speed": rng.random()}
                copy.write_row([*event.values(), json.dumps(data)])
                lines.append(
                    json.dumps(event | {"specversion": "1.0", "source": "/", "data": data})
                )
        cluster.quipu(
            "append", "log", "--cloudevents", "--key-path=.subject", input="\n".join(lines)
        )
    for statement in (
        *(f"CREATE INDEX ON log ({it})" for it in ("timestamp", "key", "id")),
        "VACUUM ANALYZE",
        VIEW,
    ):
        reference.execute(statement)
    cluster.quipu("sql", VIEW)


@contextmanager
def appending(cluster):
    """Appends about 1,000 events a second, which no query's result has."""
    event = {"specversion": "1.0", "source": "/", "type": "~", "data": {"speed": 1}}
    stop = threading.Event()

    def append():
        while not stop.wait(0.1):
            now = time.time_ns()
            events = [event | {"id": f"{now}-{it}", "subject": f"new{it}"} for it in range(100)]
            batch = {"Content-Type": "application/cloudevents-batch+json"}
            cluster.call("POST", "topics/log/events", events, batch)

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


def write_copy(cluster, count):
    def is_complete():
        names = [(it.parent, it.name.split("_")) for it in folder.rglob("*.parquet")]
        ends = dict(sorted((partition, int(name[1])) for partition, name in names))
        return sum(ends.values()) >= count - 6 * 4_096

    folder = copy_folder(cluster)
    cluster.quipu("cluster", "set", f"sql.copy.url={folder}")
    until(lambda: list(folder.rglob("in-use")))
    with server(cluster) as (port, process), connect(port) as sql:
        began = time.perf_counter()
        rows(sql, "SELECT 1 FROM log LIMIT 1")
        until(is_complete, 3_600)
        size = sum(it.stat().st_size for it in folder.rglob("*.parquet")) // count
        seconds, peak = time.perf_counter() - began, peak_mib(process)
        print(f"| writing the copy | {seconds:.0f} s, {size} B an event, {peak} MiB | | |")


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
            # The files lack the log's last events, so only the means are compared.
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


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--events", type=int, default=10_000_000)
    count = max(10_000, parser.parse_args().events)
    with (
        tempfile.TemporaryDirectory() as folder,
        Cluster(Path(folder)) as cluster,
        postgres() as reference,
    ):
        load(cluster, reference, count)
        print(f"| {count:,} events | Quipu (first run) | PostgreSQL | ratio |\n|---|---|---|---|")
        write_copy(cluster, count)
        with server(cluster) as (port, process), connect(port) as sql:
            # Before the appends, whose merges would delete files that DuckDB has listed.
            of_files = OF_FILES.format(copy_folder(cluster))
            compare("by type, beside DuckDB", sql, duckdb.connect(), BY_TYPE, of_files)
        with appending(cluster), server(cluster) as (port, process), connect(port) as sql:
            for name, query in QUERIES.items():
                compare(name, sql, reference, query)
            print(f"| peak memory | {peak_mib(process)} MiB | | |")
            sql.execute("SET enable_copy = off")
            compare("by type, without the copy", sql, reference, BY_TYPE)


if __name__ == "__main__":
    main()
