"""Writes node/function-order.ld, which puts the code that every node runs in one place.

    python3 scripts/order-functions.py target/release

It runs a cluster under valgrind to see which functions are called, and takes a minute.
Run it before a release, and after an update of a large dependency. It needs valgrind and binutils.
"""

import argparse
import http.client
import json
import re
import shlex
import shutil
import subprocess
import sys
import tempfile
import time
from collections import Counter, defaultdict
from pathlib import Path
from typing import NamedTuple

SCRIPT = Path(__file__).parent.parent / "node" / "function-order.ld"
PORT = 19400
# A shorter pattern is taken if it brings along no more unused code than this for each line that it
# saves. Short patterns also outlive more changes of the code.
LINE_WORTH_BYTES = 1200
PATTERN_LENGTH_MAX = 85
# A function that the load calls so often runs for each request, not for each connection.
BUSY_CALLS_MIN = 200
LOADS = [
    "latency --warmup 0 --seconds 10",
    "read --mode ends --level linearizable --readers 4 --warmup 0 --seconds 5",
]
TEMPLATE = """\
/* Written by scripts/order-functions.py; build.rs says why. */
SECTIONS {{
  .text : {{
    /* What appends and reads run. */
    *(
{busy}    )
    /* What else an empty node runs. */
    *(
{started}    )
    *(.text.startup .text.startup.*)
    *(.text.unlikely .text.unlikely.*)
    *(.text .text.*)
  }}
}} INSERT BEFORE .init;
"""


class Function(NamedTuple):
    place: str
    size_bytes: int
    symbol: str
    words: tuple[str, ...]


def run_cluster(quipu: list, quipud: Path) -> None:
    """Has valgrind write a first file for the empty nodes, and a second for the load."""

    def run(arguments: str, *more) -> bytes:
        return subprocess.check_output([*quipu, *arguments.split(), *more], timeout=300)

    def dump() -> None:
        for line in run("cluster status -o json").splitlines():
            command = ["vgdb", f"--pid={json.loads(line)['pid']}", "dump"]
            subprocess.run(command, check=True, timeout=60, capture_output=True)

    try:
        run(f"cluster up --base-port {PORT} --quipud", quipud)
        time.sleep(15)
        for port in range(PORT + 100, PORT + 103):
            connection = http.client.HTTPConnection("127.0.0.1", port, timeout=60)
            connection.request("GET", "/metrics")
            connection.getresponse().read()
        dump()
        for load in LOADS:
            run(f"bench {load}")
        dump()
    finally:
        run("cluster down")


def called_symbols(build: Path) -> tuple[set[str], set[str]]:
    """What three nodes call often under load, and what they call while they are empty."""
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        # valgrind would read the debug information for longer than a node may take to start.
        subprocess.check_call(["strip", "--strip-debug", "-o", folder / "node", build / "quipud"])
        tool = ["valgrind", "--quiet", "--tool=callgrind", "--demangle=no", "--compress-strings=no"]
        tool += ["--show-below-main=yes", f"--callgrind-out-file={folder}/calls.%p"]
        wrapper = folder / "quipud"
        wrapper.write_text(f'#!/bin/sh\nexec {shlex.join([*tool, str(folder / "node")])} "$@"\n')
        wrapper.chmod(0o755)
        run_cluster([build / "quipu", "--dir", folder / "cluster"], wrapper)
        empty, loaded = (
            "".join(file.read_text() for file in folder.glob(f"calls.*.{dump}")) for dump in (1, 2)
        )
    calls = Counter()
    for symbol, count in re.findall(r"^cfn=([^'\n]+).*\ncalls=(\d+)", loaded, re.MULTILINE):
        calls[symbol] += int(count)
    busy = {symbol for symbol, count in calls.items() if count >= BUSY_CALLS_MIN}
    return busy, set(re.findall(r"^fn=([^'\n]+)", empty, re.MULTILINE))


def functions_of(program: Path) -> list[Function]:
    table = subprocess.check_output(["nm", "--print-size", program], text=True)
    symbols = re.findall(r"^(\w+) (\w+) [tTwW] (\S+)$", table, re.MULTILINE)
    return [
        Function(place, int(size, 16), symbol, words(symbol))
        for place, size, symbol in symbols
        if not symbol.endswith(".cold")
    ]


def words(symbol: str) -> tuple[str, ...]:
    """The places where a pattern may end. Hashes are left out: any change of a build alters them."""
    # The names of Rust's standard library have a hash near their start.
    stable = "_R" if symbol.startswith("_R") else re.sub(r"17h[0-9a-f]{16}E.*", "17h", symbol)
    # The methods of traits begin with the length of their whole type.
    stable = re.sub(r"(?<=^_ZN)\d+(?=_\$LT)", lambda length: "?" * len(length[0]), stable)
    return tuple(re.findall(r"[^A-Za-z_]*[A-Za-z_]+", stable[:PATTERN_LENGTH_MAX]))


def cover(functions: list[Function], wanted: set[str], depth: int) -> tuple[int, list[tuple]]:
    """The cost and the cheapest prefixes for the places `wanted`; all share `depth` words."""
    if not any(it.place in wanted for it in functions):
        return 0, []
    unused_bytes = sum(it.size_bytes for it in functions if it.place not in wanted)
    whole = unused_bytes + LINE_WORTH_BYTES, [functions[0].words[:depth]]
    if any(it.place in wanted and len(it.words) == depth for it in functions):
        return whole
    branches = defaultdict(list)
    for function in functions:
        if len(function.words) > depth:
            branches[function.words[depth]].append(function)
    parts = [cover(branch, wanted, depth + 1) for branch in branches.values()]
    split = sum(cost for cost, _ in parts), [prefix for _, part in parts for prefix in part]
    return whole if whole[0] <= split[0] else split


def take(functions: list[Function], symbols: set[str]) -> tuple[str, list[Function]]:
    """The lines of the script that match `symbols`, and the functions that they leave."""
    # Equal functions are one, with the section of any of their names.
    wanted = {it.place for it in functions if it.symbol in symbols}
    if len(wanted) < 500:
        sys.exit(f"error: valgrind saw only {len(wanted)} functions")
    prefixes = set(cover(functions, wanted, 0)[1])
    print(f"{len(prefixes)} patterns for {len(wanted)} functions")

    def is_matched(function: Function) -> bool:
        return any(function.words[: end + 1] in prefixes for end in range(len(function.words)))

    lines = sorted(f"      .text.{''.join(prefix)}*\n" for prefix in prefixes)
    return "".join(lines), [it for it in functions if not is_matched(it)]


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("build", type=Path, help="the folder with quipu and quipud")
    build = parser.parse_args().build.resolve()
    for tool in "valgrind", "strip", "nm":
        if not shutil.which(tool):
            sys.exit(f"error: {tool} is not installed")
    try:
        functions = functions_of(build / "quipud")
        busy, started = called_symbols(build)
    except (OSError, subprocess.SubprocessError) as error:
        sys.exit(f"error: {error}")
    busy_lines, rest = take(functions, busy)
    SCRIPT.write_text(TEMPLATE.format(busy=busy_lines, started=take(rest, started)[0]))


if __name__ == "__main__":
    main()
