"""Take the images of the demo from `DEMO_HOME`, and the screenshots of the web UI from `PHOTOS_HOME`."""

import os
import shlex
import sys
from pathlib import Path

import pytest
from PIL import Image
from tests.docs.screenshots import resize, screenshot
from tests.docs.tutorial import images_folder, serving
from tests.pipelines.browser import browser as browser
from tests.pipelines.browser import click, sees, text_of, wait_on_page

import nextscale
from nextscale.infra.outputs.manifest import Output, read_manifest

pytestmark = pytest.mark.chaos


def serve_home(home, folder):
    command = shlex.join([str(Path(sys.executable).with_name("nextscale")), "up", "--home", str(home)])
    return serving(command, folder)


@pytest.mark.skipif("DEMO_HOME" not in os.environ, reason="needs DEMO_HOME")
def test_tasks_of_the_demo(tmp_path):
    statuses = nextscale.Project(home=os.environ["DEMO_HOME"]).status()
    (folder,) = (one.folder for one in statuses if one.asset == "evaluation/sft/tasks")
    assert len(read_manifest(folder).metadata["tasks"]) == 6
    image = Image.open(Output(folder).pictures()["tasks"]).convert("RGB")
    image.quantize(method=Image.Quantize.MAXCOVERAGE, kmeans=3, dither=Image.Dither.NONE).save(
        images_folder(tmp_path) / "demo-tasks.png", optimize=True
    )


@pytest.mark.skipif("DEMO_HOME" not in os.environ, reason="needs DEMO_HOME")
def test_asset_graph_of_the_demo(browser, tmp_path):
    home = Path(os.environ["DEMO_HOME"]).resolve()
    with serve_home(home, tmp_path) as address:
        resize(browser, 640)
        browser.get(f"{address}/dagster/asset-groups")
        sees(browser, ["Materialize all", "training"])
        screenshot(browser, images_folder(tmp_path) / "asset-graph.png", home.parent)


@pytest.mark.skipif("PHOTOS_HOME" not in os.environ, reason="needs PHOTOS_HOME")
def test_pages_of_a_home_with_photos(browser, tmp_path):
    home = Path(os.environ["PHOTOS_HOME"]).resolve()
    with serve_home(home, tmp_path) as address:

        def show(path, height):
            resize(browser, height)
            browser.get(address + path)

        def save(name, *words):
            sees(browser, list(words))
            screenshot(browser, images_folder(tmp_path) / f"page-{name}.jpg", home.parent)

        def fill(name, text):
            field = browser.find_element("name", name)
            field.clear()
            field.send_keys(text)

        show("/", 636)
        wait_on_page(
            browser, lambda: not browser.find_elements("css selector", ".record-rows:empty"), "records"
        )
        save("overview", "Generated after")
        show("/data/t2i/captioned?source=tulips", 700)
        save("data", "records")
        for box in browser.find_elements("css selector", ".tile [type=checkbox]")[1:8:3]:
            browser.execute_script("arguments[0].click()", box)
        save("corrections", "Reject")
        show("/thresholds/t2i/filtered", 900)
        fill("min_sharpness", "150")
        save("thresholds", "min_sharpness: 150", "recounted")
        show("/training", 900)
        click(browser, "pretrain_large/", "[data-model] a")
        save("model", "Lineage", "held out")
        show("/draw?model=scenes", 720)
        fill("seed", "1")
        fill("prompt", "a red circle left of a blue star\n")
        save("draw", "Finished.")
        show("/start", 800)
        photos = Path(nextscale.Project(home=home).recipe("sources.t2i.uri")[0]["value"])
        fill("path", f"{photos}/sunflowers\n")
        sees(browser, ["Choose a recipe"])
        wait_on_page(browser, lambda: "Estimating" not in text_of(browser), "the estimates")
        fill("path", "…/photos/sunflowers")
        screenshot(browser, images_folder(tmp_path) / "page-start.jpg", photos.parent)
        show("/settings", 800)
        fill("stages.pretrain_large.steps", "4000")
        save("settings", "will run again")
