"""A page in Chromium. `review` checks a view, and saves it if `SCREENSHOTS` names a folder."""

import os
import shutil

import pytest
from playwright.sync_api import expect, sync_playwright

from cluster import ROOT

expect.set_options(timeout=30_000)

AXE = ROOT / "node/console/node_modules/axe-core/axe.min.js"
VIOLATIONS = """async () => (await axe.run()).violations.map(
    ({ id, nodes }) => `${id}: ${nodes[0].html.slice(0, 200)} ${nodes[0].failureSummary}`)"""
# The parts that would need a horizontal scroll bar. The result of a query may have one.
TOO_WIDE = """() => [...document.querySelectorAll("html, section:not([aria-label=Result])")]
    .filter((it) => it.scrollWidth > it.clientWidth).map((it) => it.innerText.slice(0, 80))"""


@pytest.fixture(scope="module")
def browser():
    with sync_playwright() as playwright:
        rules = "--host-resolver-rules=MAP *.example 127.0.0.1"
        yield playwright.chromium.launch(executable_path=shutil.which("chromium"), args=[rules])


@pytest.fixture
def page(browser):
    """Fails a scene on a script's error, and on anything that the content policy blocks."""
    faults = []
    with browser.new_context(
        ignore_https_errors=True, viewport={"width": 1280, "height": 800}
    ) as context:
        page = context.new_page()
        page.on("pageerror", lambda error: faults.append(error))
        page.on("console", lambda it: "Content Security" in it.text and faults.append(it.text))
        yield page
    assert faults == []


def link(page, name):
    page.get_by_role("link", name=name, exact=True).first.press("Enter")


def enter(page, label, text):
    page.get_by_label(label).fill(text)
    page.get_by_label(label).press("Enter")


def save(page, name):
    if folder := os.environ.get("SCREENSHOTS"):
        page.screenshot(path=f"{folder}/{name}.png")


def review(page, name):
    """Nothing is out of sight, and axe finds no fault, in two widths and both themes."""
    expect(page.get_by_text("Loading…")).to_have_count(0)
    page.evaluate("document.activeElement.blur()")
    if not page.evaluate("'axe' in window"):
        page.evaluate(AXE.read_text())
    for scheme, width in [("dark", 1920), ("light", 1280)]:
        page.emulate_media(color_scheme=scheme)
        page.set_viewport_size({"width": width, "height": 800})
        page.evaluate("new Promise((done) => requestAnimationFrame(() => setTimeout(done)))")
        save(page, f"{name}-{scheme}")
        assert page.evaluate(TOO_WIDE) == [], f"{name} at {width} pixels"
        assert page.evaluate(VIOLATIONS) == [], f"{name} in {scheme}"
