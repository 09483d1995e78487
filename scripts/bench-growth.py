"""A log that grows under full load, while one node after the other is killed and started again.

    python3 scripts/bench-growth.py target/dist [GB [BASE_PORT]]

The first argument is the folder of quipud and quipu. Each of three nodes stores GB gigabytes
(default 10) among the temporary files. At the end the topic is deleted.
"""

import http.client
import json
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from typing import Callable

QUIPU = Path(sys.argv[1]).resolve() / "quipu"
BYTES = float(sys.argv[2]) * 1e9 if len(sys.argv) > 2 else 10e9
PORT = int(sys.argv[3]) if len(sys.argv) > 3 else 19400
STEPS_MAX = 1_000
LOAD = "bench append grows --warmup 2 --seconds 10 -o json"
# The newest segment, two spare ones, and one of waste.
EMPTY_BYTES = 4 * (68 << 20)


def start(folder: Path, arguments: str) -> subprocess.Popen:
    command = [QUIPU, "--dir", folder, *arguments.split()]
    return subprocess.Popen(command, stdout=subprocess.PIPE, text=True)


def finish(process: subprocess.Popen) -> str:
    output = process.communicate(timeout=300)[0]
    if process.returncode != 0:
        sys.exit(f"error: {process.args} ended with {process.returncode}")
    return output


def quipu(folder: Path, arguments: str) -> str:
    return finish(start(folder, arguments))


def seconds_until(is_so: Callable[[], bool]) -> float:
    began = time.monotonic()
    while not is_so():
        if time.monotonic() > began + 120:
            sys.exit("error: waited two minutes")
        time.sleep(0.01)
    return time.monotonic() - began


def is_ready(node: dict) -> bool:
    connection = http.client.HTTPConnection("127.0.0.1", node["http_port"], timeout=10)
    try:
        connection.request("GET", "/readyz")
        return connection.getresponse().status == 200
    except OSError:
        return False
    finally:
        connection.close()


def stored_bytes(folder: Path) -> float:
    """Of the average node."""
    sizes = 0
    for file in folder.glob("node-*/data/segments/*.seg"):
        try:
            sizes += file.stat().st_size
        except FileNotFoundError:
            pass
    return sizes / 3


def grow(folder: Path) -> None:
    nodes = json.loads((folder / "cluster.json").read_text())["nodes"]
    print("| GB stored | records/s | memory, MB | killed node is ready, s |\n|---|---|---|---|")
    for step in range(STEPS_MAX):
        figures = json.loads(quipu(folder, LOAD))["figures"]
        node = nodes[step % len(nodes)]
        quipu(folder, f"cluster kill {node['node_id']}")
        restart = start(folder, f"cluster restart {node['node_id']}")
        ready = seconds_until(lambda: is_ready(node))
        finish(restart)
        rate, memory = (figures[key]["median"] for key in ("records_per_s", "rss_bytes_max"))
        stored = stored_bytes(folder)
        print(f"| {stored / 1e9:.1f} | {rate:,.0f} | {memory / 1e6:.0f} | {ready:.2f} |", flush=True)
        if stored >= BYTES:
            break
    quipu(folder, "topic rm grows --yes")
    freed = seconds_until(lambda: stored_bytes(folder) <= EMPTY_BYTES)
    print(f"The space of the deleted topic was back after {freed:.1f} s.")


with tempfile.TemporaryDirectory(prefix="quipu-growth-") as parent:
    cluster = Path(parent) / "cluster"
    try:
        quipu(cluster, f"cluster up --base-port {PORT}")
        grow(cluster)
    finally:
        start(cluster, "cluster down").communicate(timeout=120)
