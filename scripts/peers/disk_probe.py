"""Times small syncs beside a load. A stall that they share is the disk's, not the server's."""

import os
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

PAUSE_SECONDS = 0.02
BLOCK = bytes(4096)


@contextmanager
def probing(folder: Path) -> Iterator[list[float]]:
    """Rewrites and syncs one block while the block runs. Yields the list of their times in ms."""
    took_ms: list[float] = []
    stop = threading.Event()

    def probe(file: int) -> None:
        while not stop.wait(PAUSE_SECONDS):
            began = time.perf_counter()
            os.pwrite(file, BLOCK, 0)
            os.fdatasync(file)
            took_ms.append((time.perf_counter() - began) * 1000)

    with (folder / "disk-probe").open("wb") as file:
        thread = threading.Thread(target=probe, args=[file.fileno()])
        thread.start()
        try:
            yield took_ms
        finally:
            stop.set()
            thread.join()


def figures(took_ms: list[float]) -> dict[str, float]:
    ordered = sorted(took_ms)
    if not ordered:
        return {}
    return {"disk_p99_ms": ordered[len(ordered) * 99 // 100], "disk_max_ms": ordered[-1]}
