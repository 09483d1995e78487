"""A cluster of three nodes on this machine, each with a port for Kafka clients.

    with Cluster(binaries, folder) as cluster:
        cluster.quipu("topic", "create", "orders")
        connect_to(cluster.kafka)
        cluster.kill(cluster.leader("orders"))

Ports are free ones of the loopback interface. Every node is ended when the block ends, by its
process id, also after an error.
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
import time
from pathlib import Path

# Processes and downloads are handled as for the comparison with peers.
sys.path.append(str(Path(__file__).resolve().parent.parent / "peers"))

import wire
from processes import Failed, end, free_ports, last_lines, run

NODES = 3

# A cluster that serves nobody by then never will.
READY_SECONDS = 60

# Between two looks.
LOOK_SECONDS = 0.1


class Cluster:
    """`binaries` is the folder of quipud and quipu; logs and data go below `folder`."""

    def __init__(self, binaries: Path, folder: Path, nodes: int = NODES):
        self.folder = folder
        self._binaries = binaries.resolve()
        ports = free_ports(3 * nodes)
        self._nodes = [f"127.0.0.1:{port}" for port in ports[:nodes]]
        self._kafka = [f"127.0.0.1:{port}" for port in ports[nodes : 2 * nodes]]
        self.metrics_ports = ports[2 * nodes :]
        self._processes: dict[int, subprocess.Popen] = {}

    @property
    def kafka(self) -> str:
        """The `bootstrap.servers` of Kafka clients."""
        return ",".join(self._kafka)

    @property
    def addresses(self) -> str:
        """The `--nodes` of the command line."""
        return ",".join(self._nodes)

    @property
    def pids(self) -> list[int]:
        return [process.pid for process in self._processes.values()]

    def __enter__(self) -> Cluster:
        try:
            for number in range(1, len(self._nodes) + 1):
                self.start(number)
            self._form()
        except BaseException:
            self.__exit__()
            raise
        return self

    def __exit__(self, *_error: object) -> None:
        for process in self._processes.values():
            process.terminate()
        for process in self._processes.values():
            end(process)

    def start(self, number: int, binaries: Path | None = None) -> None:
        """Starts a node, counted from 1, or again with its data, also from other `binaries`."""
        command = [
            *[(binaries or self._binaries) / "quipud", "--node-id", number],
            *["--listen", self._nodes[number - 1], "--kafka-listen", self._kafka[number - 1]],
            *["--http-listen", f"127.0.0.1:{self.metrics_ports[number - 1]}"],
            *["--data-dir", self.folder / f"node-{number}"],
        ]
        # What is set for another quipud on this machine is not for these.
        names = [name for name in os.environ if not name.startswith("QUIPU")]
        options = {"stdin": subprocess.DEVNULL, "env": {name: os.environ[name] for name in names}}
        with open(self._log(number), "ab") as log:
            words = [str(word) for word in command]
            self._processes[number] = subprocess.Popen(words, stdout=log, stderr=log, **options)

    def kill(self, number: int) -> None:
        """Kills a node, as a crash would."""
        process = self._processes.pop(number)
        process.kill()
        process.wait()

    def stop(self, number: int) -> None:
        """Stops a node, as an operator would."""
        process = self._processes.pop(number)
        process.terminate()
        end(process)

    def quipu(self, *words: object, binaries: Path | None = None) -> str:
        """What the command line tool prints; it fails if the tool does."""
        return run([(binaries or self._binaries) / "quipu", *words, "--nodes", self.addresses])

    def leader(self, topic: str, partition: int = 0) -> int:
        """The number of the node that leads a partition."""
        lines = self.quipu("topic", "describe", topic, "--output", "json").splitlines()
        return json.loads(lines[0])["partitions"][partition]["leader"]

    def wait(self) -> None:
        """Returns when every node that runs serves Kafka clients."""
        deadline = time.monotonic() + READY_SECONDS
        for number in sorted(self._processes):
            while not self._serves(number):
                if time.monotonic() > deadline:
                    raise Failed(f"node {number} serves no Kafka client\n{self.log(number)}")
                time.sleep(LOOK_SECONDS)

    def log(self, number: int) -> str:
        """The last lines that a node has logged."""
        return last_lines(self._log(number).read_text(errors="replace"))

    def _form(self) -> None:
        deadline = time.monotonic() + READY_SECONDS
        while True:
            try:
                self.quipu("cluster", "init")
                break
            except Failed:
                if time.monotonic() > deadline:
                    raise
                time.sleep(LOOK_SECONDS)
        self.wait()

    def _serves(self, number: int) -> bool:
        if self._processes[number].poll() is not None:
            raise Failed(f"node {number} has ended\n{self.log(number)}")
        try:
            return bool(wire.requests(self._kafka[number - 1]))
        except OSError:
            return False

    def _log(self, number: int) -> Path:
        return self.folder / f"node-{number}.log"
