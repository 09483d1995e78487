"""Loads an aggregate and appends one event, on Quipu and on PostgreSQL in turns.

    python3 scripts/aggregates target/dist/quipu

Quipu has three nodes and runs `quipu bench aggregates`. PostgreSQL has a unique (key, version) and
one synchronous standby, and runs the same loop with pgbench and prepared statements.
"""

import argparse
import json
import os
import re
import shutil
import socket
import statistics
import subprocess
import sys
import tempfile
from contextlib import ExitStack
from pathlib import Path

CLIENTS = 16
EVENTS = 10
VALUE = "x" * 100
COMMAND_SECONDS_MAX = 900

SCHEMA = f"""
CREATE TABLE events (key text, version bigint, data bytea, PRIMARY KEY (key, version));
INSERT INTO events SELECT 'order-' || key, version, '{VALUE}'
FROM generate_series(1, {EVENTS}) version, generate_series(0, :aggregates - 1) key
ORDER BY version, key;
VACUUM ANALYZE events;
CHECKPOINT;
"""

LOOP = f"""
\\set key random(0, :aggregates / {CLIENTS} - 1) * {CLIENTS} + :client_id
SELECT version, data FROM events WHERE key = 'order-' || :key ORDER BY version \\aset
INSERT INTO events VALUES ('order-' || :key, :version + 1, '{VALUE}');
"""


def run(command: list[str], text: str = "", user: str | None = None) -> str:
    done = subprocess.run(
        command,
        input=text,
        user=user,
        cwd="/",
        text=True,
        capture_output=True,
        timeout=COMMAND_SECONDS_MAX,
    )
    if done.returncode != 0:
        sys.exit(f"{command[0]} failed: {done.stderr.strip()}")
    return done.stdout


def quipu_rate(program: Path, aggregates: int, seconds: int) -> float:
    flags = [f"--aggregates={aggregates}", f"--seconds={seconds}", "--output=json"]
    report = json.loads(run([str(program.resolve()), "bench", "aggregates", *flags]))
    return float(report["runs"][0]["records_per_s"])


def free_port() -> int:
    with socket.create_server(("127.0.0.1", 0)) as probe:
        return int(probe.getsockname()[1])


def postgres_rate(programs: Path, aggregates: int, seconds: int) -> float:
    # PostgreSQL refuses to run as root.
    user = "nobody" if os.geteuid() == 0 else None

    def tool(name: str, *arguments: str, text: str = "") -> str:
        return run([str(programs / name), *arguments], text, user)

    with ExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        if user:
            shutil.chown(folder, user)

        def start(name: str) -> list[str]:
            port, data = free_port(), f"--pgdata={folder / name}"
            options = f"-p {port} -k '' -h 127.0.0.1 -c 'synchronous_standby_names=*'"
            tool("pg_ctl", "start", data, f"--log={folder / name}.log", f"--options={options}")
            stack.callback(tool, "pg_ctl", "stop", data, "--mode=immediate")
            return ["--host=127.0.0.1", f"--port={port}", "--username=bench"]

        tool("initdb", f"--pgdata={folder / 'primary'}", "--username=bench", "--locale=C")
        primary = start("primary")
        copy = [f"--pgdata={folder / 'standby'}", "--write-recovery-conf", "--checkpoint=fast"]
        tool("pg_basebackup", *primary, *copy)
        start("standby")
        psql = [*primary, "-At", "--set=ON_ERROR_STOP=1", f"--set=aggregates={aggregates}"]
        tool("psql", *psql, "postgres", text=SCHEMA)
        state = tool("psql", *psql, "postgres", text="SELECT sync_state FROM pg_stat_replication")
        if state.strip() != "sync":
            sys.exit(f"the standby is not synchronous: {state!r}")
        load = [f"--client={CLIENTS}", f"--time={seconds}", f"--define=aggregates={aggregates}"]
        flags = ["--protocol=prepared", "--no-vacuum", "--file=-"]
        report = tool("pgbench", *primary, *load, *flags, "postgres", text=LOOP)
    return float(re.findall(r"tps = ([\d.]+)", report)[0])


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__.split("\n")[0])
    parser.add_argument("quipu", type=Path, help="the program quipu, with quipud beside it")
    parser.add_argument("--aggregates", type=int, default=20_000)
    parser.add_argument("--seconds", type=int, default=5)
    parser.add_argument("--repeat", type=int, default=3)
    arguments = parser.parse_args()
    of_debian = max(Path("/usr/lib/postgresql").glob("*/bin/initdb"), default=None)
    initdb = shutil.which("initdb") or of_debian
    if initdb is None:
        sys.exit("PostgreSQL is not installed; on Debian: apt-get install postgresql")
    programs = Path(initdb).resolve().parent
    print(run([str(programs / "postgres"), "--version"]).strip())
    ratios = []
    for _ in range(arguments.repeat):
        ours = quipu_rate(arguments.quipu, arguments.aggregates, arguments.seconds)
        theirs = postgres_rate(programs, arguments.aggregates, arguments.seconds)
        ratios.append(ours / theirs)
        print(f"Quipu {ours:,.0f}/s, PostgreSQL {theirs:,.0f}/s: {ratios[-1]:.2f}", flush=True)
    print(f"median ratio {statistics.median(ratios):.2f}")


if __name__ == "__main__":
    main()
