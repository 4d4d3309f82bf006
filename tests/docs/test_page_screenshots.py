"""The screenshots of docs/reference/web-ui.md and the demo's overview, from the demo home in `DEMO_HOME`."""

import os
import shlex
import sys
from pathlib import Path

import pytest
from PIL import Image
from tests.docs.screenshots import resize, screenshot
from tests.docs.tutorial import images_folder, serving
from tests.pipelines.browser import browser as browser
from tests.pipelines.browser import click, sees

import nextscale
from nextscale.infra.outputs.manifest import Output, read_manifest

pytestmark = [
    pytest.mark.chaos,
    pytest.mark.skipif("DEMO_HOME" not in os.environ, reason="needs DEMO_HOME"),
]


def test_overview_of_the_demo(tmp_path):
    statuses = nextscale.Project(home=os.environ["DEMO_HOME"]).status()
    (folder,) = (one.folder for one in statuses if one.asset == "evaluation/rl/overview")
    assert len(read_manifest(folder).metadata["records"]) == 7
    image = Image.open(Output(folder).pictures()["overview"]).convert("RGB")
    image.quantize(method=Image.Quantize.MAXCOVERAGE, kmeans=3, dither=Image.Dither.NONE).save(
        images_folder(tmp_path) / "demo-overview.png", optimize=True
    )


def test_pages_of_the_demo(browser, tmp_path):
    home = Path(os.environ["DEMO_HOME"]).resolve()
    command = shlex.join([str(Path(sys.executable).with_name("nextscale")), "up", "--home", str(home)])
    with serving(command, tmp_path) as address:

        def show(path, height):
            resize(browser, height)
            browser.get(address + path)

        def save(name, *words):
            sees(browser, list(words))
            screenshot(browser, images_folder(tmp_path) / f"page-{name}.png", home.parent)

        show("/", 860)
        save("overview", "near duplicate")
        show("/data/edit/audited", 700)
        save("data", "600 records")
        show("/thresholds/t2i/filtered", 1060)
        field = browser.find_element("id", "min_sharpness")
        field.clear()
        field.send_keys("60")
        save("thresholds", "min_sharpness: 60", "near_duplicate")
        show("/recipe", 560)
        save("recipe", "demo.yaml:")
        show("/training", 900)
        click(browser, "sft/", "[data-model] a")
        save("model", "mean of the last 2 steps", "step 40")
        show("/draw", 720)
        browser.find_element("name", "seed").send_keys("1")
        browser.find_element("name", "prompt").send_keys("a red circle left of a blue star\n")
        save("draw", "Finished.")
