"""Headless Chromium for tests that use the pages as people do."""

from __future__ import annotations

import shutil
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import TypeVar

import pytest

webdriver = pytest.importorskip("selenium.webdriver")
T = TypeVar("T")

CHROMIUM = shutil.which("chromium") or shutil.which("chromium-browser") or shutil.which("google-chrome")
DRIVER = shutil.which("chromedriver")

needs_browser = pytest.mark.skipif(
    not (CHROMIUM and DRIVER), reason="needs a browser: apt-get install chromium chromium-driver"
)

FLAGS = [
    "--headless",
    "--no-sandbox",
    "--disable-gpu",
    "--disable-quic",
    "--no-first-run",
    "--disable-background-networking",
    "--disable-component-update",
    "--disable-sync",
    "--disable-dev-shm-usage",
    "--window-size=1800,1200",
]
PATIENCE_S = 1200

NO_ANIMATIONS = """{
    const sheet = new CSSStyleSheet();
    sheet.replaceSync('*, ::before, ::after { animation-iteration-count: 1 !important }');
    document.adoptedStyleSheets = [sheet];
}"""
"""Without a GPU, Dagster's spinners keep a core busy for as long as a test waits."""


@contextmanager
def open_browser(folder: Path) -> Iterator[webdriver.Chrome]:
    """A browser with a profile of its own, which is kept in a folder."""
    options = webdriver.ChromeOptions()
    options.binary_location = str(CHROMIUM)
    for flag in [*FLAGS, f"--user-data-dir={folder / 'profile'}"]:
        options.add_argument(flag)
    chrome = webdriver.Chrome(options, webdriver.ChromeService(DRIVER))
    try:
        chrome.execute_cdp_cmd("Page.addScriptToEvaluateOnNewDocument", {"source": NO_ANIMATIONS})
        yield chrome
    finally:
        chrome.quit()


def until(look: Callable[[], T], explain: Callable[[], str]) -> T:
    """The first truthy value of a look; what is there instead is shown when it takes too long."""
    deadline = time.monotonic() + PATIENCE_S
    while time.monotonic() < deadline:
        if found := look():
            return found
        time.sleep(0.3)
    raise AssertionError(explain())


def text_of(browser: webdriver.Chrome) -> str:
    return str(browser.execute_script("return document.body.innerText"))


def sees(browser: webdriver.Chrome, words: list[str]) -> None:
    def missing() -> list[str]:
        text = text_of(browser)
        return [word for word in words if word not in text]

    until(lambda: not missing(), lambda: f"missing {missing()} in: {text_of(browser)[:3000]}")


def click(browser: webdriver.Chrome, label: str, kind: str = "button") -> None:
    """Click the enabled button, or other kind of element, that says `label`."""
    script = """
        const buttons = [...document.querySelectorAll(arguments[1])];
        const found = buttons.filter(b => b.innerText.trim().startsWith(arguments[0]) && !b.disabled);
        if (found.length) found[found.length - 1].click();
        return found.length > 0;
    """
    until(
        lambda: browser.execute_script(script, label, kind),
        lambda: f"no {label!r} in: {text_of(browser)[:3000]}",
    )
