"""Splits the machine's processor time for each operation between the kernel and the libraries.

    make bench-profile ARGS="OTHER-BUILD --load command"

It needs `perf` and the right to sample all processes. The loads are those of `bench-counts`.
A sample in the kernel counts for the work in its stack, and any other for its function's crate,
which includes the code that was inlined there. Other programs count as idle, but their I/O can't be
told from the nodes', so use a quiet machine.
"""

import os
import re
import sys
import tempfile
from collections import Counter
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from counts_bench import observe, print_table
from processes import Failed, run

SAMPLES_PER_SECOND = 1999
SECONDS = 6
# The window of counted samples leaves out this much at each end of the load.
MARGIN_SECONDS = 1
WINDOW_SECONDS = SECONDS - 2 * MARGIN_SECONDS

# A sample in the kernel counts for the first pattern that any function of its stack matches.
KERNEL = {
    "disk": re.compile(r"ext4_|xfs_|vfs_fsync|blk_|virtblk|jbd2"),
    "sockets": re.compile(r"tcp_|sock_|net_rx|inet_"),
    "thread switches": re.compile(r"futex|schedule$|epoll|eventfd|sched_yield"),
}
# Any other sample of a node counts for the first pattern that its innermost function matches.
LIBRARIES = {
    "Raft": re.compile(r"<*openraft|<*node_raft::"),
    "RocksDB": re.compile(r".*rocksdb"),
    "protocols": re.compile(r"<*(h2|hyper|tonic|prost|http|axum|tower|serde|quipu_proto|bytes)"),
    "tasks and channels": re.compile(r"<*(tokio|futures|mio|parking_lot|node_runtime::run_queue)"),
    "allocations and copies": re.compile(r"_?mi_|operator |__mem|malloc|free$|.*__rust_\w*alloc"),
}
COLUMNS = [*KERNEL, "other kernel", *LIBRARIES, "other code", "load", "idle"]
HEADER = re.compile(r"\s*(\d+)\s+([\d.]+):")
# Kernel addresses have the highest bits set.
KERNEL_ADDRESS = "ffff"


@dataclass
class Sample:
    pid: str
    seconds: float
    is_in_kernel: bool
    # The innermost comes first.
    functions: list[str]

    def column(self, nodes: list[str], load: str) -> str:
        if self.pid == load:
            return "load"
        if not self.is_in_kernel:
            if self.pid not in nodes:
                return "idle"
            matches = (name for name, it in LIBRARIES.items() if it.match(self.functions[0]))
            return next(matches, "other code")
        # Interrupts and the kernel's threads finish the nodes' I/O, also on an idle processor.
        for name, pattern in KERNEL.items():
            if any(map(pattern.search, self.functions)):
                return name
        return "other kernel" if self.pid in nodes else "idle"


def main() -> None:
    print_table(__doc__, "µs for one", COLUMNS, per_operation)


def per_operation(build: Path, load: str) -> list[float]:
    """The rate of operations, and then the microseconds of each column for one of them."""
    rate, samples = observe(build, load, SECONDS, profile)
    microseconds = 1e6 / SAMPLES_PER_SECOND / (rate * WINDOW_SECONDS)
    return [rate, *(samples[column] * microseconds for column in COLUMNS)]


def profile(load: str, nodes: list[str]) -> Counter[str]:
    """Samples all processors until the first node ends, and counts the samples of the window."""
    with tempfile.TemporaryDirectory() as folder:
        file = Path(folder, "perf.data")
        sampling = ["--all-cpus", "-g", "--event=cpu-clock", f"--freq={SAMPLES_PER_SECOND}"]
        wait = ["tail", f"--pid={nodes[0]}", "--sleep-interval=0.1", "--follow", os.devnull]
        run(["perf", "record", *sampling, "--no-buildid", "--output", file, "--", *wait])
        script = run(["perf", "script", "--input", file, "--fields=pid,time,ip,sym"])
    samples = list(samples_of(script))
    if not samples:
        raise Failed("perf has taken no samples")
    last = samples[-1].seconds - MARGIN_SECONDS
    window = (it for it in samples if last - WINDOW_SECONDS < it.seconds <= last)
    return Counter(sample.column(nodes, load) for sample in window)


def samples_of(script: str) -> Iterator[Sample]:
    """Parses what `perf script --fields pid,time,ip,sym` prints."""
    for block in script.split("\n\n"):
        first, *lines = block.strip("\n").splitlines() or [""]
        frames = [line.split(maxsplit=1) for line in lines]
        if (header := HEADER.match(first)) and frames:
            is_in_kernel = frames[0][0].startswith(KERNEL_ADDRESS)
            yield Sample(header[1], float(header[2]), is_in_kernel, [it[-1] for it in frames])


if __name__ == "__main__":
    try:
        main()
    except Failed as error:
        sys.exit(str(error))
