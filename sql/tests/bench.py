"""quipu-sql beside PostgreSQL with JSONB and indexes, on the same events (make bench-sql)."""

import argparse
import json
import random
import re
import statistics
import tempfile
import time
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from cluster import Cluster
from servers import connect, postgres, rows, server

START, DAYS = datetime(2013, 1, 1, tzinfo=UTC), 100
CHUNK = 100_000
VIEW = """CREATE VIEW events AS SELECT timestamp, (data->>'processor_id')::int AS processor_id,
    (data->>'speed')::float AS speed, data AS event FROM log"""
ONE_DAY = """SELECT COUNT(*) AS count, AVG(speed) AS avg_speed FROM events e
    WHERE e.processor_id = 7 AND e.event->>'type' = 'position'
    AND e.timestamp >= '{}' AND e.timestamp <= '{}'"""
BY_TYPE = "SELECT type, count(*), avg((data->>'speed')::float) FROM log {} GROUP BY 1 ORDER BY 1"
QUERIES = {
    "1 % of the time, early": ONE_DAY.format("2013-01-02", "2013-01-03"),
    "1 % of the time, the last": ONE_DAY.format("2013-04-10", "2013-04-11"),
    "count and mean by type": BY_TYPE.format(""),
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


def measure(connection, query):
    """The values, and the ms that they took."""
    began = time.perf_counter()
    found = rows(connection, query)
    return [value for row in found for value in row], 1000 * (time.perf_counter() - began)


def compare(name, sql, reference):
    """Prints the medians of alternating runs, and the first run of each."""
    ours, theirs = [], []
    for _ in range(4 if name == "count and mean by type" else 22):
        (found, our_ms), (expected, their_ms) = (
            measure(it, QUERIES[name]) for it in (sql, reference)
        )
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
        with server(cluster) as (port, process), connect(port) as sql:
            for part, condition in ("a tenth", f"WHERE offset < {count // 60}"), ("all", ""):
                rows(sql, BY_TYPE.format(condition))
                status = Path(f"/proc/{process.pid}/status").read_text()
                peak = int(re.search(r"VmHWM:\s*(\d+)", status)[1]) // 1024
                print(f"| peak memory after a scan of {part} | {peak} MiB | | |")
            for name in QUERIES:
                compare(name, sql, reference)


if __name__ == "__main__":
    main()
