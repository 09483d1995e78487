"""Clients generated from the .proto files work as docs/generated-clients.md says.

    python3 scripts/clients/generated.py target/release [go] [csharp]

The first argument is the folder of quipud and quipu. The Go example is generated, linted and run
in a copy of its folder. For C# only the messages are generated, because the checks have no NuGet.
The exit code is 0 if all worked, 1 if not, and 77 without protoc or Go.
"""

import re
import shutil
import subprocess
import sys
from collections import Counter
from pathlib import Path

# BEFORE the imports below: they would leave compiled files in the source.
sys.dont_write_bytecode = True

import suite
from cluster import NODES, Cluster, Failed
from processes import RUN_SECONDS_MAX, run
from software import need

ROOT = Path(__file__).resolve().parents[2]
EXAMPLE = "examples/grpc-go"
PAGE = ROOT / "docs/generated-clients.md"


def prepare(name: str) -> suite.Check:
    need("protoc")
    if name == "csharp":
        return check_csharp
    need("go")
    return check_go


def check_go(cluster: Cluster) -> str:
    folder = cluster.folder / EXAMPLE
    shutil.copytree(ROOT / EXAMPLE, folder, ignore=shutil.ignore_patterns("quipu"))
    shutil.copytree(ROOT / "proto/quipu/v1", cluster.folder / "proto/quipu/v1")
    # With -trimpath, Go's cache serves a copy in another folder too.
    for command in "generate", "mod tidy -diff", "vet -trimpath ./...", "build -trimpath":
        run(["go", *command.split()], cwd=folder)
    if unformatted := run(["gofmt", "-l", "."], cwd=folder):
        raise Failed(f"gofmt would change {unformatted}")

    # The first topic is the program's own. That of the second is led by another node than it asks.
    run_example(folder, cluster, "created", node=1)
    cluster.quipu("cluster", "set", "balance=off")
    cluster.quipu("topic", "create", "followed", "--set", "tags=indexed")
    cluster.quipu("partition", "move-leader", "followed", 0, "--to", NODES)
    logged = run_example(folder, cluster, "followed", node=1)
    if f"following the leader to {cluster.addresses.split(',')[-1]}" not in logged:
        raise Failed(f"the example has not followed the leader\n{logged}")
    return "the example prints what the page shows, and follows the leader"


def run_example(folder: Path, cluster: Cluster, topic: str, node: int) -> str:
    """Compares what it prints with the page, and returns what it logs."""
    command = [str(folder / "school"), "-node", cluster.addresses.split(",")[node - 1]]
    ended = subprocess.run(
        [*command, "-topic", topic], capture_output=True, text=True, timeout=RUN_SECONDS_MAX
    )
    if ended.returncode != 0 or f"```text\n{ended.stdout}```" not in PAGE.read_text():
        raise Failed(f"the page does not show this\n{ended.stdout}{ended.stderr}")
    return ended.stderr


def check_csharp(cluster: Cluster) -> str:
    sources = sorted((ROOT / "proto/quipu/v1").glob("*.proto"))
    run(["protoc", f"--proto_path={ROOT / 'proto'}", f"--csharp_out={cluster.folder}", *sources])
    texts = [file.read_text() for file in cluster.folder.glob("*.cs")]
    if sum("\nnamespace Quipu.V1 {" in text for text in texts) != len(sources):
        raise Failed("some .proto file has no C# file in the namespace Quipu.V1")
    names = Counter(re.findall(r"^  public [a-z ]*(?:class|enum) (\w+)", "".join(texts), re.M))
    # gRPC's plugin adds a class for each service.
    names.update(re.findall(r"^service (\w+)", "".join(map(Path.read_text, sources)), re.M))
    if repeated := [name for name, count in names.items() if count > 1]:
        raise Failed(f"several types are named {', '.join(repeated)}")
    return f"{len(names)} types in one namespace, with different names"


if __name__ == "__main__":
    sys.exit(suite.main("A generated client", __doc__, ["go", "csharp"], prepare))
