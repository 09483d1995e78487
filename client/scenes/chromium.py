"""A page in Chromium. With `SCREENSHOTS=FOLDER`, `save` puts it there in both themes."""

import os
import shutil

import pytest
from playwright.sync_api import expect, sync_playwright

expect.set_options(timeout=30_000)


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


def save(page, name):
    if folder := os.environ.get("SCREENSHOTS"):
        page.evaluate("document.activeElement.blur()")
        for scheme in ["dark", "light"]:
            page.emulate_media(color_scheme=scheme)
            page.screenshot(path=f"{folder}/{name}-{scheme}.png")
