"""Brings clients and their programs into the user's cache directory, each by its language's package
manager, in a fixed version."""

from __future__ import annotations

import hashlib
import os
import shutil
import sys
from dataclasses import dataclass, field
from pathlib import Path
from typing import Callable

from cluster import Failed, run
from software import fetch_jars, installed, need

HERE = Path(__file__).parent
PROGRAMS = HERE / "programs"

# Prints what Kafka's clients log.
SLF4J = "1.7.36"


@dataclass(frozen=True)
class Installed:
    """How a client's program is started."""

    command: list
    #: Where the client is, and what runs a source file that uses it.
    folder: Path | None = None
    runs: tuple = ()
    variables: dict[str, str] = field(default_factory=dict)

    @property
    def environment(self) -> dict[str, str]:
        return {**os.environ, **self.variables}


#: Takes a version. Fails with the reason if this machine can't have the client.
Install = Callable[[str], Installed]


def python(program: str, package: str, extras: str = "") -> Install:
    """A folder of its own instead of a virtual environment: that could not be moved when whole."""

    def install(version: str) -> Installed:
        wanted = f"{package}[{extras}]=={version}"
        pip = [sys.executable, "-m", "pip", "install", "--disable-pip-version-check", "--target"]
        name = f"{package}-{version}-{sys.implementation.cache_tag}"
        folder = cached(name, lambda folder: run([*pip, folder, wanted]))
        # The programs read lines as the checks do.
        paths = os.pathsep.join(map(str, [folder, HERE]))
        variables = {"PYTHONPATH": paths, "PYTHONDONTWRITEBYTECODE": "yes"}
        python = (sys.executable,)
        return Installed([*python, PROGRAMS / program], folder, python, variables)

    return install


def kcat(_version: str) -> Installed:
    """That of the machine, or Debian's without installing it, which only root may."""
    variables = {"PYTHONPATH": str(HERE), "PYTHONDONTWRITEBYTECODE": "yes"}
    kcat = shutil.which("kcat")
    if not kcat:
        folder = cached("kcat", fetch_kcat)
        kcat = folder / "usr" / "bin" / "kcat"
        libraries = map(str, folder.glob("usr/lib/*-linux-gnu"))
        variables["LD_LIBRARY_PATH"] = os.pathsep.join(libraries)
    variables["KCAT"] = str(kcat)
    return Installed([sys.executable, PROGRAMS / "kcat.py"], variables=variables)


def fetch_kcat(folder: Path) -> None:
    apt = need("apt-get")
    if os.geteuid() == 0:
        run([apt, "update", "--quiet"])
    run([apt, "download", "kcat", "librdkafka1", "libyajl2"], cwd=folder)
    for package in folder.glob("*.deb"):
        run(["dpkg-deb", "--extract", package, folder])


def javascript(program: str, *packages: str) -> Install:
    def install(version: str) -> Installed:
        node = need("node")
        sources = [PROGRAMS / program, PROGRAMS / "lines.mjs"]

        def fill(folder: Path) -> None:
            wanted = [f"{packages[0]}@{version}", *packages[1:]]
            npm = [need("npm"), "install", "--prefix", folder, "--no-audit", "--no-fund"]
            run([*npm, *wanted])
            for source in sources:
                shutil.copy(source, folder)

        folder = cached(f"{packages[0]}-{version}", fill, sources)
        return Installed([node, folder / program], folder, (node,))

    return install


def go(program: str, module: str, *modules: str) -> Install:
    def install(version: str) -> Installed:
        sources = [PROGRAMS / program, PROGRAMS / "lines.go"]

        def fill(folder: Path) -> None:
            compiler = need("go")
            for source in sources:
                shutil.copy(source, folder)
            run([compiler, "mod", "init", "checks"], cwd=folder)
            run([compiler, "get", f"{module}@v{version}", *modules], cwd=folder)
            compile_program([compiler, "build", "-o", "program", "."], folder)

        folder = cached(f"{module}-{version}", fill, sources)
        return Installed([folder / "program"], folder, (need("go"), "run"))

    return install


def java(version: str) -> Installed:
    return java_program("KafkaClients.java", ("org.apache.kafka", "kafka-clients", version))


def java_program(program: str, *libraries: tuple[str, str, str]) -> Installed:
    """Each library is a group, an artifact and a version."""
    source = PROGRAMS / program
    wanted = [("org.slf4j", "slf4j-simple", SLF4J), *libraries]

    def fill(folder: Path) -> None:
        compiler = need("javac")
        fetch_jars(folder, wanted)
        compile_program([compiler, "-cp", folder / "*", "-d", folder, source], folder)

    name = "-".join(f"{artifact}-{version}" for _, artifact, version in libraries)
    folder = cached(name, fill, [source])
    # They start a lot and live for seconds.
    flags = ["-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1", "-Xmx256M"]
    runs = (need("java"), *flags, "-cp", f"{folder}{os.pathsep}{folder}/*")
    return Installed([*runs, source.stem], folder, runs)


class CompileError(Exception):
    """A program of ours does not compile. Unlike missing software, that is no reason to skip."""


def compile_program(command: list[object], folder: Path) -> None:
    try:
        run(command, cwd=folder)
    except Failed as reason:
        raise CompileError(str(reason)) from reason


def cached(name: str, fill: Callable[[Path], None], sources: list[Path] = []) -> Path:
    """The folder of a client; where programs are built in it, their sources are in its name."""
    digest = hashlib.sha256(b"".join(source.read_bytes() for source in sources)).hexdigest()[:8]
    name = name.replace("/", "-") + (f"-{digest}" if sources else "")
    return installed(name, fill, family="clients")
