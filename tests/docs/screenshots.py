"""Small screenshots for the docs."""

import io
import os

from PIL import Image
from tests.pipelines.browser import wait_on_page

WIDTH = 1280

_SHORTEN = """
    // A `wbr` splits a path into several texts. Charts need their empty texts, so only its parent is joined.
    for (const one of document.querySelectorAll('wbr')) {
        const parent = one.parentNode;
        one.remove();
        parent.normalize();
    }
    const texts = document.createTreeWalker(document.body, NodeFilter.SHOW_TEXT);
    while (texts.nextNode()) texts.currentNode.data = texts.currentNode.data.replaceAll(arguments[0], '…');
"""
_LOADED = """
    const isOutside = ({ top, left, width }) => top > innerHeight || left > innerWidth || !width;
    const isHidden = one => !one.checkVisibility() || isOutside(one.getBoundingClientRect());
    return [...document.images].every(one => one.complete || isHidden(one));
"""


def resize(browser, height):
    browser.execute_cdp_cmd("Emulation.setScrollbarsHidden", {"hidden": True})
    size = {"width": WIDTH, "height": height, "deviceScaleFactor": 1, "mobile": False}
    browser.execute_cdp_cmd("Emulation.setDeviceMetricsOverride", size)


def screenshot(browser, path, hidden_folder):
    """Save the window as a JPEG, or as a small PNG with 256 colours. Paths lose the given prefix."""
    wait_on_page(browser, lambda: browser.execute_script(_LOADED), "the visible images to load")
    browser.execute_script(_SHORTEN, os.fspath(hidden_folder))
    image = Image.open(io.BytesIO(browser.get_screenshot_as_png())).convert("RGB")
    if path.suffix == ".jpg":
        image.save(path, quality=82, subsampling=0, optimize=True)
    else:
        image.quantize(method=Image.Quantize.FASTOCTREE).save(path, optimize=True)
