"""The SQL server of a local cluster, and a real PostgreSQL to compare it with."""

import json
import os
import re
import shutil
import subprocess
import tempfile
from contextlib import contextmanager
from pathlib import Path

import psycopg

from cluster import run, until

ENDLESS = "SELECT sum(n % 7) FROM generate_series(1, 1000000000000) AS t(n)"
COLUMNS = """partition int, "offset" bigint, timestamp timestamptz, key text, id text, type text,
    source text, subject text, headers jsonb, data jsonb"""


def port_of(cluster):
    return json.loads((cluster.folder / ".quipu/cluster.json").read_text())["sql"]["port"]


def connect(port, **options):
    options = {"user": "ann", "autocommit": True} | options
    return psycopg.connect(host="127.0.0.1", port=port, dbname="quipu", **options)


def rows(connection, query, parameters=None):
    return connection.execute(query, parameters).fetchall()


def copy_folder(cluster):
    return cluster.folder / "copy"


def is_copied(connection, topic):
    """Whether a query reads all of a topic's rows from the columnar copy."""
    [scan] = rows(connection, f'EXPLAIN ANALYZE SELECT * FROM "{topic}"')[-1]
    return len(set(re.findall(r"(?:copied|output)_rows=([^,\]]+)", scan))) == 1


@contextmanager
def server(cluster, *flags):
    """Another `quipu-sql` with these flags. Yields its port and its process."""
    nodes = ",".join(f"127.0.0.1:{node['listen_port']}" for node in cluster.nodes())
    command = [os.environ["QUIPU_SQL"], "serve", "--listen=127.0.0.1:0", "--nodes", nodes, *flags]
    with tempfile.NamedTemporaryFile() as log, subprocess.Popen(command, stderr=log) as process:
        try:
            found = until(lambda: re.search(r"at 127.0.0.1:(\d+)\n", Path(log.name).read_text()))
            yield int(found[1]), process
        finally:
            process.terminate()


@contextmanager
def postgres():
    """A connection to a new PostgreSQL, which listens only on a socket in its folder."""
    programs = max(Path("/usr/lib/postgresql").glob("*/bin/initdb")).parent
    with tempfile.TemporaryDirectory() as folder:
        owner = {"user": "nobody" if os.getuid() == 0 else None, "cwd": folder}
        shutil.chown(folder, owner["user"] or os.getuid())
        run(programs / "initdb", "-NUann", "-EUTF8", "--locale=C", "data", **owner)
        control = [programs / "pg_ctl", "-Ddata", "-llog"]
        run(*control, "-o", f"-h '' -k {folder} -c timezone=UTC", "start", **owner)
        try:
            with psycopg.connect(host=folder, user="ann", dbname="postgres") as connection:
                connection.autocommit = True
                yield connection
        finally:
            run(*control, "-mimmediate", "stop", **owner)
