"""Processes: the three servers of a peer and what they use, and commands that have to succeed.

Whatever is started here is ended here, by its process id, also after an error or a signal.
"""

from __future__ import annotations

import itertools
import os
import random
import socket
import subprocess
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Iterator

SERVERS = 3

# Below those of outgoing connections, one of which could take the port of a server that is down.
PORTS = range(10_000, 15_000)

# What does not end by itself within this time is killed. `quipu bench` ends its nodes meanwhile.
END_SECONDS = 15

# Nothing here takes longer: the longest is building a load tool on a busy machine, some minutes.
RUN_SECONDS_MAX = 1800

# Lines of a log that are told when something fails.
LOG_LINES = 5


class Failed(Exception):
    """Something can't be had or did not work; the text says why."""


@dataclass(frozen=True)
class Usage:
    """What processes have used since their start, and the memory of the largest at this moment.

    From the same fields of /proc as `quipu bench` takes it.
    """

    cpu_s: float
    rss_bytes_max: int
    written_bytes: int


class Servers:
    """The servers of one run. They are killed when the block ends that they were started in: nobody
    wants their data any more."""

    def __init__(self, folder: Path):
        self.folder = folder
        self._processes: list[subprocess.Popen] = []

    def __enter__(self) -> Servers:
        return self

    def __exit__(self, *_error: object) -> None:
        for process in self._processes:
            process.kill()
        for process in self._processes:
            process.wait()

    def start(self, command: list, **options) -> None:
        """Starts the next server; what it says goes into a file of its own."""
        with open(self._log(len(self._processes)), "wb") as log:
            words = [str(word) for word in command]
            self._processes.append(
                subprocess.Popen(words, stdin=subprocess.DEVNULL, stdout=log, stderr=log, **options)
            )

    def pid(self, number: int) -> int:
        """The servers count from 1."""
        return self._processes[number - 1].pid

    def usage(self) -> Usage:
        """Fails if a server has ended."""
        for number, process in enumerate(self._processes):
            if process.poll() is not None:
                log = self._log(number).read_text(errors="replace")
                raise Failed(f"server {number + 1} has ended\n{last_lines(log)}")
        each = [usage(process.pid) for process in self._processes]
        return Usage(
            cpu_s=sum(one.cpu_s for one in each),
            rss_bytes_max=max(one.rss_bytes_max for one in each),
            written_bytes=sum(one.written_bytes for one in each),
        )

    def _log(self, number: int) -> Path:
        return self.folder / f"server-{number + 1}.log"


def usage(pid: int) -> Usage:
    """What one process has used."""
    folder = Path("/proc") / str(pid)
    # The name, in parentheses, may hold anything; user and system time are fields 14 and 15.
    ticks = (folder / "stat").read_text().rpartition(") ")[2].split()[11:13]
    io = numbers(folder / "io")
    return Usage(
        cpu_s=sum(map(int, ticks)) / os.sysconf("SC_CLK_TCK"),
        rss_bytes_max=numbers(folder / "status")["VmRSS"] * 1024,
        written_bytes=io["write_bytes"] - io["cancelled_write_bytes"],
    )


def numbers(file: Path) -> dict[str, int]:
    """The lines `name: number …` of a file."""
    lines = [line.split() for line in file.read_text().splitlines()]
    return {line[0][:-1]: int(line[1]) for line in lines if len(line) > 1 and line[1].isdigit()}


def run(command: list, **options) -> str:
    """What a command prints; it fails with the last lines of that."""
    words = [str(word) for word in command]
    name = Path(words[0]).name
    try:
        process = subprocess.Popen(
            words,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
            errors="replace",
            **options,
        )
    except OSError as error:
        raise Failed(f"can't run {name}: {error.strerror}") from None
    try:
        output, errors = process.communicate(timeout=RUN_SECONDS_MAX)
    except subprocess.TimeoutExpired:
        raise Failed(f"{name} took more than {RUN_SECONDS_MAX} s") from None
    finally:
        if process.poll() is None:
            process.terminate()
            end(process)
    if process.returncode != 0:
        raise Failed(f"{name} failed with {process.returncode}\n{last_lines(output + errors)}")
    return output


@contextmanager
def running(command: list, log: Path) -> Iterator[subprocess.Popen]:
    """A command that works while the block does. It fails if the command ends before."""
    with open(log, "wb") as output:
        words = [str(word) for word in command]
        process = subprocess.Popen(words, stdin=subprocess.DEVNULL, stdout=output, stderr=output)
    try:
        yield process
        if process.poll() is not None:
            raise Failed(f"the load ended too early\n{last_lines(log.read_text(errors='replace'))}")
    finally:
        process.terminate()
        end(process)


def end(process: subprocess.Popen) -> None:
    """Waits for a process that was asked to end."""
    try:
        process.wait(END_SECONDS)
    except subprocess.TimeoutExpired:
        process.kill()
        process.wait()


def last_lines(log: str) -> str:
    return "\n".join(log.strip().splitlines()[-LOG_LINES:])


def free_ports(count: int) -> list[int]:
    """Ports of 127.0.0.1 that nobody listens on, all different."""
    ports = list(itertools.islice(filter(is_free, random.sample(PORTS, len(PORTS))), count))
    if len(ports) < count:
        raise Failed(f"this machine has no {count} free ports")
    return ports


def is_free(port: int) -> bool:
    with socket.socket() as one:
        try:
            one.bind(("127.0.0.1", port))
        except OSError:
            return False
    return True
