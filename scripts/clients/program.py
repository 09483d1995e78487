"""A client's program at work, and waiting for what it does.

How the programs are called is told in programs/kafka_python.py, what they read and write in
lines.py.
"""

from __future__ import annotations

import os
import signal
import subprocess
import threading
import time
from contextlib import suppress
from pathlib import Path
from typing import Callable

import lines
import records
from cluster import Failed, last_lines
from lines import Consumed

# Longest wait for anything that a client does, on a machine that others use too.
SECONDS_MAX = 90

LOOK_SECONDS = 0.2

# Records a second of a load.
PACE = 200


class Program:
    """What it prints goes into the file `output`, and what it complains of into one beside it."""

    def __init__(self, command: list, output: Path, stdin: object, **options):
        self._output = output
        self._errors = output.with_suffix(".log")
        with open(output, "wb") as stdout, open(self._errors, "wb") as stderr:
            words = [str(word) for word in command]
            streams = {"stdin": stdin, "stdout": stdout, "stderr": stderr}
            # A group of its own, which what it starts itself is in too.
            self.process = subprocess.Popen(words, start_new_session=True, **streams, **options)

    def __enter__(self) -> Program:
        return self

    def __exit__(self, *_error: object) -> None:
        self.kill()

    def kill(self) -> None:
        with suppress(ProcessLookupError):
            os.killpg(self.process.pid, signal.SIGKILL)
        self.process.wait()

    def printed(self) -> str:
        return self._output.read_text()

    def consumed(self) -> list[Consumed]:
        """What a consumer has printed, without a line that it is still writing."""
        text = self.printed()
        whole = text[: text.rfind("\n") + 1].splitlines()
        try:
            return [lines.read_consumed(line) for line in whole]
        except ValueError as error:
            raise self.failed(f"printed what is no record: {error}") from None

    def finish(self) -> None:
        """Waits until it ends, which must be with success."""
        try:
            code = self.process.wait(SECONDS_MAX)
        except subprocess.TimeoutExpired:
            raise self.failed(f"has not ended after {SECONDS_MAX} s") from None
        if code:
            raise self.failed(f"failed with {code}")

    def failed(self, how: str) -> Failed:
        errors = last_lines(self._errors.read_text(errors="replace"))
        return Failed(f"{self._output.stem} {how}\n{errors}")


class Load:
    """Numbered records for a producer at a fixed pace, from a thread of their own."""

    def __init__(self, producer: Program):
        self._producer = producer
        self.sent = 0
        self._is_over = threading.Event()
        self._thread = threading.Thread(target=self._send, daemon=True)
        self._thread.start()

    def end(self) -> int:
        """Returns how many records were sent, when all are acknowledged."""
        self._is_over.set()
        self._producer.finish()
        self._thread.join()
        return self.sent

    def _send(self) -> None:
        try:
            with self._producer.process.stdin as stdin:
                for record in records.numbered():
                    if self._is_over.wait(1 / PACE):
                        return
                    stdin.write(lines.write(record).encode())
                    stdin.flush()
                    self.sent += 1
        except BrokenPipeError:
            # The producer has ended, and `end` says why.
            return


def wait(is_so: Callable[[], bool], otherwise: Callable[[], Failed]) -> None:
    """Returns when it is so, and fails if it takes too long."""
    deadline = time.monotonic() + SECONDS_MAX
    while not is_so():
        if time.monotonic() > deadline:
            raise otherwise()
        time.sleep(LOOK_SECONDS)
