"""Headless Chromium for tests that use the pages as people do."""

from __future__ import annotations

import os
import shutil
from collections.abc import Callable, Iterator

import pytest
from selenium import webdriver
from tests.waiting import JOB_DEADLINE_SECONDS, wait_until

CHROMIUM = shutil.which("chromium") or shutil.which("chromium-browser") or shutil.which("google-chrome")
DRIVER = shutil.which("chromedriver")

FLAGS = [
    "--headless",
    "--disable-gpu",
    "--disable-quic",
    "--no-first-run",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
    "--disable-dev-shm-usage",
    "--window-size=1800,1200",
]

NO_ANIMATIONS = """{
    const sheet = new CSSStyleSheet();
    sheet.replaceSync('*, ::before, ::after { animation-iteration-count: 1 !important }');
    document.adoptedStyleSheets = [sheet];
}"""
"""Without a GPU, Dagster's spinners keep a core busy for as long as a test waits."""


@pytest.fixture
def browser(tmp_path_factory: pytest.TempPathFactory) -> Iterator[webdriver.Chrome]:
    """Headless Chromium with a new profile. Import this fixture into a test module or a conftest."""
    if not (CHROMIUM and DRIVER):
        pytest.skip("needs a browser: apt-get install chromium chromium-driver")
    options = webdriver.ChromeOptions()
    options.binary_location = CHROMIUM
    for flag in [*FLAGS, f"--user-data-dir={tmp_path_factory.mktemp('browser')}"]:
        options.add_argument(flag)
    if os.geteuid() == 0:
        options.add_argument("--no-sandbox")  # Chromium refuses to start its sandbox as root.
    chrome = webdriver.Chrome(options, webdriver.ChromeService(DRIVER))
    try:
        chrome.execute_cdp_cmd("Page.addScriptToEvaluateOnNewDocument", {"source": NO_ANIMATIONS})
        yield chrome
    finally:
        chrome.quit()


def text_of(browser: webdriver.Chrome) -> str:
    return str(browser.execute_script("return document.body.innerText"))


def wait_on_page[T](browser: webdriver.Chrome, condition: Callable[[], T], what: str) -> T:
    """Like `wait_until`, but a failure shows the text of the page.

    The deadline is long because a page may wait for a training. Polling is slow because it keeps a core busy.
    """
    __tracebackhide__ = True
    return wait_until(
        condition, what, seconds=JOB_DEADLINE_SECONDS, interval=0.3, details=lambda: text_of(browser)[:3000]
    )


def sees(browser: webdriver.Chrome, words: list[str]) -> None:
    def shows_all() -> bool:
        text = text_of(browser)
        return all(word in text for word in words)

    wait_on_page(browser, shows_all, f"the page to show {words}")


def click(browser: webdriver.Chrome, label: str, kind: str = "button") -> None:
    """Click the enabled button, or other kind of element, that says `label`."""
    script = """
        const buttons = [...document.querySelectorAll(arguments[1])];
        const found = buttons.filter(b => b.innerText.trim().startsWith(arguments[0]) && !b.disabled);
        if (found.length) found[found.length - 1].click();
        return found.length > 0;
    """
    wait_on_page(browser, lambda: browser.execute_script(script, label, kind), f"an enabled {kind} {label!r}")
