"""What TLS and permissions cost, and how well quotas hold. Takes about three minutes.

    python3 scripts/bench-security.py target/dist [BASE_PORT]

The argument is the folder of quipud and quipu. A plain and a closed cluster take turns; each figure
is a median, with its range. A node's certificate passes without any rule, and a user does not.
"""

import json
import statistics
import subprocess
import sys
import tempfile
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

QUIPU = Path(sys.argv[1]).resolve() / "quipu"
PORT = int(sys.argv[2]) if len(sys.argv) > 2 else 19400
QUOTA = 4 << 20


def quipu(folder: str, arguments: str) -> str:
    command = [QUIPU, *arguments.split()]
    return subprocess.check_output(command, cwd=folder, text=True, timeout=120)


def bench(folder: str, arguments: str, figure: str, warmup: int = 1) -> float:
    """Fails if any record fails."""
    report = json.loads(quipu(folder, f"bench {arguments} --warmup {warmup} -o json"))
    return report["figures"][figure]["median"]


def show(name: str, values: list[float]) -> None:
    print(f"{name}: {statistics.median(values):.3f} ({min(values):.3f} to {max(values):.3f})")


def as_user(name: str) -> str:
    return f"--dir closed --token-file {name}"


def costs(folder: str) -> None:
    callers = ["--dir plain", "--dir closed", as_user("free")]
    rates, waits = [], []
    for turn in range(6):
        order = callers[turn % 3 :] + callers[: turn % 3]
        rate = {it: bench(folder, f"append --seconds 2 {it}", "records_per_s") for it in order}
        rates.append([rate[it] for it in callers])
        waits.append([bench(folder, f"latency --seconds 1 {it}", "p50_ms") for it in callers[:2]])
    show("rate with TLS / without", [tls / plain for plain, tls, _ in rates])
    show("rate with rules / without", [user / tls for _, tls, user in rates])
    show("p50 with TLS - without, ms", [tls - plain for plain, tls in waits])


def shares(folder: str) -> None:
    modest = f"append --seconds 5 --producers 1 --rate {QUOTA // 2048} {as_user('modest')}"
    flood = f"append --seconds 7 -p 6 {as_user('flood')}"
    ratios, taken = [], []
    for _ in range(3):
        alone = bench(folder, modest, "p99_ms")
        with ThreadPoolExecutor() as pool:
            # Its producers take some seconds to learn how little each may buffer.
            flooding = pool.submit(bench, folder, flood, "bytes_per_s", 5)
            ratios.append(bench(folder, modest, "p99_ms", 5) / alone)
            taken.append(flooding.result() / QUOTA)
    show("p99 beside a flood / alone", ratios)
    show("rate of the flood / its quota", taken)


def main(folder: str) -> None:
    try:
        quipu(folder, f"cluster up --dir plain --base-port {PORT}")
        quipu(folder, f"cluster up --dir closed --base-port {PORT + 10} --secure")
        for user in ["free", "modest", "flood"]:
            quipu(folder, f"--dir closed user add {user} --no-password")
            quipu(folder, f"--dir closed acl add {user} admin")
            Path(folder, user).write_text(quipu(folder, f"--dir closed token add {user}"))
        costs(folder)
        quipu(folder, f"--dir closed quota set default --bytes-in {QUOTA}")
        shares(folder)
    finally:
        for layout in Path(folder).glob("*/cluster.json"):
            quipu(folder, f"cluster down --dir {layout.parent.name}")


if __name__ == "__main__":
    with tempfile.TemporaryDirectory() as temporary:
        main(temporary)
