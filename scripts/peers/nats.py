"""NATS JetStream that syncs before it acknowledges, under its own load tool `nats bench`."""

from __future__ import annotations

import hashlib
import json
import os
import re
import shutil
import time
from pathlib import Path

from processes import SERVERS, Failed, Servers, free_ports, last_lines, run, running
from software import installed, need
from workload import PRODUCERS, REPLICAS, SMALL_BYTES, SMALL_PACE, Figures, Times, Workload
from workload import SINGLE_IN_FLIGHT, measure_appends, measure_mixed, measure_reads, percentiles

SERVER_VERSION = "2.15.1"
TOOL_VERSION = "0.5.0"
LIBRARY_VERSION = "1.56.0"

# Makes the load that the tool can't.
PACED_LOAD = Path(__file__).with_name("NatsLoad.go")

STREAM = "peers"

# A cluster that has elected nobody by then never will.
READY_SECONDS = 60

# Appended one by one before their latency is measured.
WARMUP_RECORDS = 500

# In what `nats bench` prints.
RATE = r"stats: ([\d,]+) msgs/sec"

CONFIG = """\
server_name: "server-{number}"
listen: "127.0.0.1:{port}"
jetstream {{ store_dir: "{folder}/data-{number}", sync_interval: always }}
cluster {{
  name: "peers"
  listen: "127.0.0.1:{peer_port}"
  routes: [{routes}]
  compression: off
}}
"""


class Nats:
    name = "NATS JetStream"
    leaves_out = ("targeted", "commands", "http")
    about = (
        f"version {SERVER_VERSION}, one stream on file storage with {REPLICAS} replicas, "
        "`sync_interval: always`. "
        f"Load by `nats bench js` {TOOL_VERSION} (Go): `pub async`, `pub sync`, `ordered`; all "
        "records have the same random value. "
        "The load at a fixed rate is a loop around its Go client, because the tool has none."
    )

    def __init__(self) -> None:
        paced = hashlib.sha256(PACED_LOAD.read_bytes()).hexdigest()[:8]
        versions = f"{SERVER_VERSION}-{TOOL_VERSION}-{LIBRARY_VERSION}-{paced}"
        binaries = installed(f"nats-{versions}", install) / "bin"
        self._server = binaries / "nats-server"
        self._tool = binaries / "nats"
        self._paced = binaries / "paced"

    def run(self, workload: Workload, times: Times, folder: Path) -> Figures:
        payload = folder / "payload"
        payload.write_bytes(os.urandom(workload.record_bytes))
        with Servers(folder) as servers:
            addresses = self._start(servers)
            tool = Tool(self._tool, addresses, payload)
            tool.create_stream()

            def paced(record_bytes: int, rate: int) -> Figures:
                load = [workload.partitions, record_bytes, rate, times.warmup, times.seconds]
                return percentiles(run([self._paced, addresses, *load]))

            def appends() -> Figures:
                return measure_appends(servers, tool.count, workload, times)

            if workload.kind == "paced":
                return paced(workload.record_bytes, workload.rate)
            if workload.kind == "latency":
                return tool.latencies(times)
            if workload.kind == "read":
                run(tool.publish("async", PRODUCERS, times.records))
                return measure_reads(servers, lambda: tool.read(times.records), times)
            load = tool.publish("async", PRODUCERS, times.records_max())
            if workload.kind == "single":
                load += ["--batch", SINGLE_IN_FLIGHT]
            with running(load, folder / "load.log"):
                if workload.kind == "mixed":
                    return measure_mixed(appends, lambda: paced(SMALL_BYTES, SMALL_PACE))
                return appends()

    def _start(self, servers: Servers) -> str:
        """Starts them and returns their addresses."""
        ports = free_ports(2 * SERVERS)
        peer_ports = ports[SERVERS:]
        routes = ", ".join(f'"nats://127.0.0.1:{port}"' for port in peer_ports)
        for number, (port, peer_port) in enumerate(zip(ports, peer_ports), 1):
            config = servers.folder / f"server-{number}.conf"
            values = {"number": number, "port": port, "peer_port": peer_port, "routes": routes}
            config.write_text(CONFIG.format(folder=servers.folder, **values))
            servers.start([self._server, "--config", config])
        return ",".join(f"nats://127.0.0.1:{port}" for port in ports[:SERVERS])


def install(folder: Path) -> None:
    """Builds the server and the load tool from their makers' Go modules."""
    go = need("go")
    server = f"github.com/nats-io/nats-server/v2@v{SERVER_VERSION}"
    tool = f"github.com/nats-io/natscli/nats@v{TOOL_VERSION}"
    for module in (server, tool):
        run([go, "install", module], env={**os.environ, "GOBIN": str(folder / "bin")})
    source = folder / "paced"
    source.mkdir()
    run([go, "mod", "init", "peers"], cwd=source)
    run([go, "get", f"github.com/nats-io/nats.go@v{LIBRARY_VERSION}"], cwd=source)
    shutil.copy(PACED_LOAD, source / "main.go")
    run([go, "mod", "tidy"], cwd=source)
    run([go, "build", "-o", folder / "bin" / "paced", "."], cwd=source)


class Tool:
    """The command `nats`, which knows the cluster's addresses and the value to publish."""

    def __init__(self, binary: Path, addresses: str, payload: Path):
        self._command = [binary, "--server", addresses, "--no-context"]
        self._payload = payload

    def create_stream(self) -> None:
        """Asks until the servers have a leader, without which nobody answers."""
        flags = ["--subjects", STREAM, "--storage", "file", "--replicas", REPLICAS, "--defaults"]
        flags += ["--timeout", "2s"]
        deadline = time.monotonic() + READY_SECONDS
        while True:
            try:
                run([*self._command, "stream", "add", STREAM, *flags])
                return
            except Failed:
                if time.monotonic() > deadline:
                    raise
                time.sleep(0.2)

    def publish(self, mode: str, clients: int, records: int) -> list:
        """The command that does it."""
        size = f"{self._payload.stat().st_size}B"
        flags = ["--clients", clients, "--payload", self._payload, "--size", size]
        return self._bench(["pub", mode, STREAM, *flags], records)

    def latencies(self, times: Times) -> Figures:
        """The tool tells them at its end, and works for a number of records, not for a time."""
        warm = run(self.publish("sync", 1, WARMUP_RECORDS))
        records = max(int(told(RATE, warm) * times.seconds), WARMUP_RECORDS)
        output = run(self.publish("sync", 1, records))
        return {f"p{part}_ms": told(rf"P{part}:? ([\d,.]+)us", output) / 1000 for part in (50, 99)}

    def read(self, records: int) -> float:
        """The seconds it took."""
        return records / told(RATE, run(self._bench(["ordered"], records)))

    def count(self) -> int:
        """Records in the stream, as its leader says."""
        state = json.loads(run([*self._command, "stream", "info", STREAM, "--json"]))["state"]
        return state["last_seq"]

    def _bench(self, command: list, records: int) -> list:
        # --timeout is how long an acknowledgement may take.
        flags = ["--stream", STREAM, "--msgs", records, "--no-progress", "--timeout", "30s"]
        return [*self._command, "bench", "js", *command, *flags]


def told(pattern: str, output: str) -> float:
    """The last number of that form, which is of all clients together."""
    found = re.findall(pattern, output)
    if not found:
        raise Failed(f"`nats bench` did not tell {pattern}\n{last_lines(output)}")
    return float(found[-1].replace(",", ""))
