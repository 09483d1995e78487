"""Runs the examples, and the pages' blocks of curl, Python, JavaScript and Java."""

import re
import sys

import pytest

from cluster import ROOT, run
from drivers import JAVA

ID_AND_TIME = r" [0-9a-f-]{36} \d{4}-\d\d-\d\d.*\n"
ORDERS = (
    "billing placed 1,shipping paid 1,"
    "billing placed 2,billing placed 3,shipping paid 2,shipping paid 3,"
)
PRINTED = {
    "bank": "balance 10 at version 14\n",
    "entity": "Ada lives in Turin\ndeleted\nhistory: created updated deleted\nfirst city: London\n",
    "subscribers": ORDERS.replace(",", ID_AND_TIME),
}
INTERPRETERS = {
    "sh http": ["bash", "-euo", "pipefail", "-c"],
    "python": [sys.executable, "-c"],
    "js": ["node", "--input-type=module", "-e"],
}


@pytest.mark.parametrize("name", PRINTED)
def test_an_example_is_short_and_prints_the_same_in_both_languages(cluster, name):
    python, typescript = ROOT / f"client/python/examples/{name}.py", ROOT / "client/typescript"
    for source in [python, typescript / f"examples/{name}.ts"]:
        assert len(source.read_text().splitlines()) <= 25
    assert re.fullmatch(PRINTED[name], cluster.run(sys.executable, python))
    assert re.fullmatch(PRINTED[name], cluster.run("node", typescript / f"dist/examples/{name}.js"))


def test_the_code_on_pages_runs(cluster, flights):
    cluster.topic(6, "orders")
    (cluster.folder / "flights.jsonl").write_text(flights)
    (cluster.folder / "node_modules").mkdir()
    (cluster.folder / "node_modules/quipu-client").symlink_to(ROOT / "client/typescript")
    pages = "".join(page.read_text() for page in [ROOT / "README.md", *ROOT.glob("docs/**/*.md")])
    blocks = re.findall(r"^```(sh http|python|js)\n(.*?)^```", pages, re.M | re.S)
    assert {language for language, _ in blocks} == set(INTERPRETERS)
    for language, code in blocks:
        code = code.replace("localhost:9600", cluster.urls[0].removeprefix("http://"))
        cluster.run(*INTERPRETERS[language], code.replace("curl ", "curl --fail-with-body "))


@pytest.mark.java
def test_the_java_on_its_page_runs(quipu_node, tmp_path):
    [code] = re.findall(r"^```java\n(.*?)^```", (ROOT / "docs/java.md").read_text(), re.M | re.S)
    code = code.replace("http://127.0.0.1:9600", quipu_node.url)
    (tmp_path / "Main.java").write_text(f"import io.quipu.client.*; void main() {{ {code} }}")
    assert run(*JAVA, tmp_path / "Main.java") == "{by=Ada}\n"
