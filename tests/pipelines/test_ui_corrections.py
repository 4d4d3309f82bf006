"""docs/guide/correct-data.md in a real browser, on images that are small enough to train on at once."""

import json
import os
import signal
import subprocess
import sys
from pathlib import Path

import httpx
import pytest
from PIL import Image, ImageDraw
from selenium.webdriver import ActionChains, Keys
from tests.pipelines.browser import browser as browser
from tests.pipelines.browser import click, sees, text_of, wait_on_page
from tests.ports import find_free_port
from tests.published import SIGLIP
from tests.unfitted import begin
from tests.waiting import child_process, wait_for_line

from bench.data.hearts_data import write_hearts

FIRST = "return document.querySelector('.tile > a')?.title"


@pytest.fixture
def address(tmp_path):
    """The address of `nextscale up` in an empty home."""
    port = find_free_port()
    command = [str(Path(sys.executable).with_name("nextscale")), "up", "--port", str(port)]
    environment = os.environ | {"NEXTSCALE_HOME": str(tmp_path / "home")}
    with child_process(command, stop_signal=signal.SIGINT, env=environment, stdout=subprocess.PIPE) as up:
        wait_for_line(up.stdout, "the address of `nextscale up`", containing="nextscale is at")
        yield f"http://127.0.0.1:{port}"


def write_folder(folder):
    """Write hearts, two images that are no hearts although their captions say so, and one wide heart."""
    write_hearts(folder)
    grid = Image.new("RGB", (64, 64), "white")
    for at in range(0, 64, 4):
        ImageDraw.Draw(grid).line([(at, 0), (at, 63), (63, at), (0, at)], "black")
    square = Image.new("RGB", (64, 64), "white")
    ImageDraw.Draw(square).rectangle((12, 12, 52, 52), "blue")
    for name, image in {
        "grid": grid,
        "square": square,
        "wide": Image.open(folder / "00.png").resize((288, 64)),
    }.items():
        image.save(folder / f"{name}.png")
        (folder / f"{name}.txt").write_text("a red heart")


@pytest.mark.chaos
def test_a_dataset_is_built_corrected_trained_on_and_exported(browser, published, tmp_path, address):
    published(SIGLIP)
    write_folder(tmp_path / "hearts")

    def find(selector):
        return wait_on_page(browser, lambda: browser.find_elements("css selector", selector), selector)[0]

    def press(*keys):
        browser.execute_script("document.activeElement.blur()")
        ActionChains(browser).send_keys(*keys).perform()

    def wait_for_first(name):
        wait_on_page(browser, lambda: browser.execute_script(FIRST) == name, f"{name} to come first")

    def wait_for_command(words):
        sees(browser, [words])
        wait_on_page(browser, lambda: "is running." not in text_of(browser), "the command to end")
        sees(browser, ["has finished."])

    browser.get(address)
    sees(browser, ["Start with your data", "Run the demo"])
    find("#path").send_keys(str(tmp_path / "hearts"), Keys.ENTER)
    sees(browser, ["23 with a caption", "Curation takes about"])
    find("#curate-finetune").click()
    wait_for_command("--select=t2i/captioned")
    # The tutorial trains for minutes. These settings only shorten that.
    shorter = ["stages.finetune.steps=4", "stages.finetune.workers=1", "replay=null", "metrics=null"]
    begin(str(tmp_path / "home"), None, [*shorter, "evaluation.stages=[]"])
    click(browser, "Start the training")
    wait_for_command("nextscale run has")

    click(browser, "Data", "header a[href='/data']")
    find("#sort").send_keys("sharpness, highest")
    wait_for_first("grid.png")
    press(Keys.ARROW_RIGHT, Keys.SPACE, "r")
    sees(browser, ["1 correction not applied yet", "pending: reject"])
    click(browser, "Search by content")
    click(browser, "Compute the embeddings")
    wait_for_command("nextscale search")
    click(browser, "Data", "header a[href='/data']")
    find("[name=content]").send_keys("a spaceship")
    sees(browser, ["No image is similar enough"])
    find("[name=content]").send_keys(Keys.CONTROL, "a", Keys.NULL, "a blue square")
    wait_for_first("square.png")
    sees(browser, ["compared by SigLIP"])
    press(Keys.ARROW_RIGHT, Keys.SPACE, "r")
    sees(browser, ["2 corrections not applied yet"])
    press("a", "r")
    sees(browser, ["3 corrections not applied yet"])
    press("u")
    sees(browser, ["2 corrections not applied yet"])

    browser.get(f"{address}/data/t2i/captioned?reason=aspect")
    wait_for_first("wide.png")
    press("a", "k")
    sees(browser, ["pending: keep"])
    browser.get(f"{address}/data/t2i/captioned?source=01.png")
    find(".tile > a").click()
    find("#edit textarea").send_keys(Keys.CONTROL, "a", Keys.NULL, "<i>my</i> favourite heart")
    click(browser, "Save the text")
    sees(browser, ["pending: new text"])
    click(browser, "Review and apply", "a")
    sees(browser, ["Apply builds t2i/corrected.", "also builds tokens/t2i"])
    phone = {"width": 390, "height": 1100, "deviceScaleFactor": 1, "mobile": False}
    browser.execute_cdp_cmd("Emulation.setDeviceMetricsOverride", phone)
    undo = find("#undo-1").size
    assert undo["width"] > undo["height"], "the button's label is broken into lines"
    browser.execute_cdp_cmd("Emulation.clearDeviceMetricsOverride", {})
    foreign = {"Origin": "https://example.com", "Sec-Fetch-Site": "cross-site"}
    for path in ("/corrections/apply", "/corrections/undo/", "/start/inspect", "/dataset/t2i", "/embed"):
        assert httpx.post(f"{address}{path}", headers=foreign).status_code == 403
    click(browser, "Apply and train")
    wait_for_command("nextscale run has")

    click(browser, "Training", "header a")
    click(browser, "Compare", "header a")
    sees(browser, ["Added: 1", "Removed: 2", "With another text or image: 1", "<i>my</i> favourite heart"])
    click(browser, "Data", "header a[href='/data']")
    click(browser, "Export…")
    click(browser, "Export the dataset")
    sees(browser, ["Exported to"])
    (table,) = (tmp_path / "home/exports").rglob("metadata.jsonl")
    texts = {row["source"]: row["text"] for row in map(json.loads, table.read_text().splitlines())}
    assert (texts.keys() & {"grid.png", "square.png", "wide.png"}, texts["01.png"]) == (
        {"wide.png"},
        "<i>my</i> favourite heart",
    )
