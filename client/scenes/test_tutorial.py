"""Runs the tutorial in each language: its tests, and the commands on its page."""

import re
import shlex
import shutil
import subprocess
import sys
import time

import pytest
from quipu import Client, NewEvent
from quipu.testing import Node

from cluster import BIN, ROOT, run

EXAMPLE, COPY = ROOT / "examples/courses", ROOT / "client/typescript/dist/tutorial"
PAGE = ROOT / "docs/tutorial.md"
PROGRAMS = {
    "python": [sys.executable, EXAMPLE / "python/main.py"],
    "typescript": ["node", COPY / "main.ts"],
}


def blocks(fence):
    text = PAGE.read_text() + PAGE.with_name("tutorial-java.md").read_text()
    return re.findall(rf"^```{fence}\n(.*?)^```", text, re.M | re.S)


def test_the_fixture_gives_an_empty_node_to_clients_and_commands(quipu_node):
    assert run(BIN / "quipu", "topic", "ls", "-o", "json").strip() in ("", "[]")
    Client().create_topic("t")
    assert Client(quipu_node.url).append("t", NewEvent("t")).events[0].offset == 0


def test_a_node_that_does_not_start_says_why(monkeypatch):
    monkeypatch.setenv("QUIPUD_JOIN", "127.0.0.1:1")
    with pytest.raises(RuntimeError, match="did not start: .*join"):
        Node()


def test_its_own_tests_pass():
    plugin = ["-p", "quipu._pytest_plugin", "-p", "no:cacheprovider"]
    assert "4 passed" in run(sys.executable, "-m", "pytest", *plugin, cwd=EXAMPLE / "python")
    assert "pass 4" in run("node", "--test", COPY / "school.test.ts")


def test_the_page_shows_the_code_of_the_example():
    excerpts = blocks(r"(python|js|java) (\S+)")
    assert len(excerpts) > 10
    for language, name, code in excerpts:
        folder = EXAMPLE / {"js": "typescript"}.get(language, language)
        [file] = folder.glob(f"src/*/java/school/{name}" if language == "java" else name)
        assert code.split() and " ".join(code.split()) in " ".join(file.read_text().split()), code
    [rule] = blocks("toml rules")
    assert rule in (EXAMPLE / "rules.toml").read_text()


@pytest.mark.parametrize("language", PROGRAMS)
def test_the_commands_print_what_the_page_shows(quipu_node, tmp_path, language):
    shutil.copy(EXAMPLE / "rules.toml", tmp_path)
    (tmp_path / language).mkdir()
    follow_the_page(PROGRAMS[language], tmp_path / language)


@pytest.mark.java
@pytest.mark.timeout(900)
def test_java_is_installed_outside_the_clone_and_prints_the_same(quipu_node, tmp_path):
    sources = shutil.ignore_patterns("target")
    shutil.copytree(EXAMPLE, tmp_path / "courses", ignore=sources)
    shutil.copytree(ROOT / "client/java", tmp_path / "client", ignore=sources)
    run("mvn", "--batch-mode", "install", "-DskipTests", cwd=tmp_path / "client")
    shutil.rmtree(tmp_path / "client")
    folder = tmp_path / "courses/java"
    assert "Tests run: 2, Failures: 0" in run("mvn", "--batch-mode", "package", cwd=folder)
    # On a busy machine, the next command can start after Bob's five seconds.
    school = ["java", "-XX:TieredStopAtLevel=1", "-jar", "target/school.jar"]
    follow_the_page(school, folder, bob_seconds=30)


def follow_the_page(school, folder, bob_seconds=5):
    programs = {"school": school, "quipu": [BIN / "quipu"], "sleep": ["sleep"]}
    steps = re.findall(r"^\$ (.*)\n((?:[^$\n].*\n)*)", "".join(blocks("console http")), re.M)
    assert len(steps) > 10
    servers = []
    try:
        for line, shown in steps:
            line = line.replace("bob 5", f"bob {bob_seconds}")
            name, *words = shlex.split(line.removesuffix("&"))
            command = programs[name] + words
            if line.endswith("&"):
                servers.append(subprocess.Popen(command, cwd=folder))
                continue
            # A busy machine may need longer for a deadline than the page sleeps.
            deadline = time.monotonic() + 60 * (words == ["show"])
            while (printed := run(*command, cwd=folder)) != shown:
                assert time.monotonic() < deadline, f"{line}:\n{printed}"
        assert [server.poll() for server in servers] == [None, None]
    finally:
        for server in servers:
            server.kill()
            server.wait()
