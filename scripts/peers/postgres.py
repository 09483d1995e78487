"""PostgreSQL as an event store: loads an aggregate and appends one event, by pgbench.

The table has a unique (key, version). The primary waits for one standby: of one, or of two, which
is Quipu's quorum.
"""

import os
import re
import shutil
import tempfile
import time
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from processes import Failed, free_ports, run, running
from quipu_for_kafka import wait_for
from workload import AGGREGATES, WORKLOADS, Times, Workload

EVENTS = 10
VALUE = "x" * 100

# With more clients than this, a pooler with so many connections is measured too.
POOL_SIZE = 32

CATCH_UP_SECONDS_MAX = 600

SETTINGS = """
listen_addresses = '127.0.0.1'
unix_socket_directories = ''
synchronous_standby_names = 'ANY 1 (*)'
shared_buffers = 1GB
max_wal_size = 8GB
"""

SCHEMA = f"""
CREATE TABLE events (key text, version bigint, data bytea, PRIMARY KEY (key, version));
INSERT INTO events SELECT 'order-' || key, version, '{VALUE}'
FROM generate_series(1, {EVENTS}) version, generate_series(0, :aggregates - 1) key
ORDER BY version, key;
VACUUM ANALYZE events;
CHECKPOINT;
"""

LOOP = f"""
\\set key random(0, :aggregates / :clients - 1) * :clients + :client_id
SELECT version, data FROM events WHERE key = 'order-' || :key ORDER BY version \\aset
INSERT INTO events VALUES ('order-' || :key, :version + 1, '{VALUE}');
"""

POOLER = f"""
[databases]
postgres = host=127.0.0.1 port={{primary}} user=bench
[pgbouncer]
listen_addr = 127.0.0.1
listen_port = {{port}}
unix_socket_dir =
auth_type = any
pool_mode = transaction
default_pool_size = {POOL_SIZE}
max_client_conn = {{clients}}
"""

# PostgreSQL refuses to run as root.
USER = "nobody" if os.geteuid() == 0 else None


class Postgres:
    leaves_out = tuple({workload.kind for workload in WORKLOADS} - {"commands"})

    def __init__(self, copies: int) -> None:
        of_debian = max(Path("/usr/lib/postgresql").glob("*/bin/initdb"), default=None)
        initdb = shutil.which("initdb") or of_debian
        if initdb is None:
            raise Failed("PostgreSQL is not installed; on Debian: apt-get install postgresql")
        self._programs = Path(initdb).resolve().parent
        self._pooler = shutil.which("pgbouncer") or shutil.which("pgbouncer", path="/usr/sbin")
        self._standbys = copies - 1
        self.version = self.tool("postgres", "--version").split()[2]
        self.name = f"PostgreSQL, {copies} copies"
        pooled = f"With over {POOL_SIZE} clients, the better of that and a run through PgBouncer."
        self.about = (
            f"version {self.version}, a unique (key, version), and one synchronous standby. "
            "Load by pgbench with prepared statements. "
            + (pooled if self._pooler else "PgBouncer is not installed, so there is no pooler.")
            if copies == 2
            else f"the same, waiting for any one of {self._standbys} standbys."
        )

    def run(self, workload: Workload, times: Times, folder: Path) -> dict[str, float]:
        # That user can't enter the folder of the run.
        rate = self.rate(AGGREGATES, workload.clients, times, folder.parent)
        return {"commands_per_s": rate}

    def rate(self, aggregates: int, clients: int, times: Times, below: Path | None) -> float:
        """Commands a second, on fresh servers."""

        def bench(port: int, protocol: str, folder: Path) -> float:
            (folder / "loop.sql").write_text(LOOP)
            flags = [f"--protocol={protocol}", "--no-vacuum", f"--file={folder / 'loop.sql'}"]
            flags += [f"--client={clients}", *login(port)]
            flags += [f"--define=aggregates={aggregates}", f"--define=clients={clients}"]
            for seconds in filter(None, (times.warmup, times.seconds)):
                report = self.tool("pgbench", *flags, f"--time={seconds}", "postgres")
            return float(re.findall(r"tps = ([\d.]+)", report)[0])

        schema = f"\\set aggregates {aggregates}{SCHEMA}"
        with self.servers(schema, clients, below) as (port, folder):
            direct = bench(port, "prepared", folder)
        if clients <= POOL_SIZE or self._pooler is None:
            return direct
        with self.servers(schema, clients, below) as (primary, folder):
            [port], settings = free_ports(1), folder / "pooler.ini"
            settings.write_text(POOLER.format(primary=primary, port=port, clients=clients + 1))
            as_user = [f"--user={USER}"] if USER else []
            with running([self._pooler, *as_user, settings], folder / "pooler.log"):
                wait_for(port)
                # PgBouncer before 1.21 can't pool prepared statements.
                return max(direct, bench(port, "extended", folder))

    @contextmanager
    def servers(
        self, schema: str, clients: int, below: Path | None, settings: str = ""
    ) -> Iterator[tuple[int, Path]]:
        """Starts the primary, runs `schema` there, and copies it to the standbys.

        Yields the primary's port and the servers' folder. `settings` override `SETTINGS`.
        """
        with ExitStack() as stack:
            folder = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=below)))
            if USER:
                shutil.chown(folder, USER)

            def start(name: str) -> int:
                [port], data = free_ports(1), f"--pgdata={folder / name}"
                options = f"--options=-p {port} -c max_connections={clients + 10}"
                self.tool("pg_ctl", "start", data, f"--log={folder / name}.log", options)
                stack.callback(self.tool, "pg_ctl", "stop", data, "--mode=immediate")
                return port

            self.tool("initdb", f"--pgdata={folder / 'primary'}", "--username=bench", "--locale=C")
            with (folder / "primary/postgresql.conf").open("a") as file:
                file.write(SETTINGS + settings)
            port = start("primary")
            # There is no standby to wait for yet.
            (folder / "schema.sql").write_text(f"SET synchronous_commit = local;\n{schema}")
            self.psql(port, f"--file={folder / 'schema.sql'}")
            for name in (f"standby_{number}" for number in range(self._standbys)):
                copy = [f"--pgdata={folder / name}", "--write-recovery-conf", "--checkpoint=fast"]
                self.tool("pg_basebackup", *login(port), *copy, "--create-slot", f"--slot={name}")
                start(name)
            self.wait_for_standbys(port)
            yield port, folder

    def wait_for_standbys(self, port: int) -> None:
        """Until all are synchronous, and have replayed what the primary has flushed by now."""
        end = self.psql(port, "--command=SELECT pg_current_wal_flush_lsn()").strip()
        query = f"--command=SELECT sync_state FROM pg_stat_replication WHERE replay_lsn >= '{end}'"
        deadline = time.monotonic() + CATCH_UP_SECONDS_MAX
        while (states := self.psql(port, query).split()) != ["quorum"] * self._standbys:
            if time.monotonic() > deadline:
                raise Failed(f"the standbys are behind or not synchronous: {states}")
            time.sleep(0.2)

    def psql(self, port: int, *arguments: str) -> str:
        flags = [*login(port), "--no-psqlrc", "-At", "--set=ON_ERROR_STOP=1"]
        return self.tool("psql", *flags, *arguments, "postgres")

    def tool(self, name: str, *arguments: str) -> str:
        return run([self._programs / name, *arguments], user=USER, cwd="/")


def login(port: int) -> list[str]:
    return ["--host=127.0.0.1", f"--port={port}", "--username=bench"]
