"""`nextscale up` in a real browser: our pages, and Dagster's."""

from __future__ import annotations

import io
import os
import signal
import subprocess
import sys
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from urllib.parse import quote

import dagster as dg
import httpx
import pytest
from PIL import Image, ImageFilter
from selenium import webdriver
from tests.pipelines.browser import browser as browser
from tests.pipelines.browser import click, sees, text_of, wait_on_page
from tests.pipelines.test_scheduling import REPOSITORY
from tests.platforms import needs_linux
from tests.ports import find_free_port
from tests.shipped_recipes import ALL_FAMILIES
from tests.unfitted import begin
from tests.waiting import DEADLINE_SECONDS, child_process, wait_for_line, wait_until

from nextscale.assets.execution.build import asset_key
from nextscale.assets.graph import job_assets
from nextscale.assets.home.project import Project
from nextscale.assets.planner.plan import materialize_stale
from nextscale.jobs.common.encoders.int8 import probe_images
from nextscale.jobs.sample_data.scenes.sample import make_sample
from nextscale.pipelines.pages.generate.generate_page import MAX_HISTORY_BYTES, MAX_HISTORY_IMAGES
from nextscale.pipelines.workspace.home import resume

DROP = "t2i-0000"
MARKUP = '"><img src=x onerror=alert(1)> & #50%'
TOKEN = "a-token-that-is-long"


@pytest.fixture(scope="module")
def project(ray_session: None, tmp_path_factory: pytest.TempPathFactory) -> Project:
    """A home in which only the first assets are made. One picture is blurred, and has a copy."""
    root = tmp_path_factory.mktemp("ui")
    (root / "pictures").mkdir()
    for number in range(40):
        scene = make_sample(0, number, 64)
        (root / f"pictures/{number}.png").write_bytes(scene.png)
        (root / f"pictures/{number}.txt").write_text(scene.caption)
    blurred = Image.open(io.BytesIO(make_sample(1, 3, 64).png)).filter(ImageFilter.GaussianBlur(4))
    for name in (MARKUP, "copy"):
        blurred.save(root / f"pictures/{name}.png")
        (root / f"pictures/{name}.txt").write_text(f"<script>document.title='run'</script> {MARKUP}")
    small = [
        f"sources.t2i={{kind: folder, uri: {root}/pictures}}",
        "curation.t2i.topics.by=caption",
        "stages.continued.select={}",
        "metrics=null",
    ]
    workspace = begin(str(root / "home"), ALL_FAMILIES, [*small, "curation.t2i.balance.max_share=0.22"])
    with workspace.open_instance() as instance:
        list(materialize_stale(workspace.project(), instance, "t2i/scored,t2i/filtered"))
    return workspace.project()


@pytest.fixture(scope="module")
def server(project: Project) -> Iterator[str]:
    """The address of `nextscale up --share` on that home."""
    port = find_free_port(2)
    command = [str(Path(sys.executable).with_name("nextscale")), "up", "--share", "--port", str(port)]
    environment = os.environ | {"NEXTSCALE_HOME": project.home, "NEXTSCALE_TOKEN": TOKEN}
    with child_process(
        command, stop_signal=signal.SIGINT, env=environment, stdout=subprocess.PIPE
    ) as process:
        wait_for_line(process.stdout, "the address of `nextscale up`", containing="nextscale is at")
        yield f"http://127.0.0.1:{port}"
    assert process.returncode == 130


@pytest.mark.chaos
def test_the_whole_lineage_is_drawn(browser: webdriver.Chrome, server: str, project: Project) -> None:
    assets = job_assets(project.recipe)
    groups = dict.fromkeys(["sources", *(asset.group for asset in assets)])
    expanded = ",".join(f"global@global:{group}" for group in groups)
    browser.set_window_size(2800, 12000)  # what lies outside of the window is not drawn
    browser.get(f"{server}/dagster/asset-groups?expanded={quote(expanded)}")
    drawn = "return [...document.querySelectorAll('foreignObject')].map(node => node.textContent)"
    names = Counter(["t2i", *(asset.key.rsplit("/", 1)[-1] for asset in assets)])

    def missing() -> dict[str, int]:
        texts = browser.execute_script(drawn)
        return {name: n for name, n in names.items() if sum(name in text for text in texts) < n}

    wait_until(
        lambda: not missing(),
        "Dagster to draw every asset",
        interval=0.3,
        details=lambda: f"Missing {missing()} in: {text_of(browser)[:3000]}",
    )


def test_dagster_shows_a_picture_at_once_and_leads_to_our_page(
    browser: webdriver.Chrome, server: str
) -> None:
    browser.get(f"{server}/dagster/overview")
    sees(browser, ["curate_t2i"])
    browser.get(f"{server}/dagster/assets/t2i/filtered")
    wide = "return [...document.images].some(image => image.naturalWidth > 300)"
    wait_on_page(browser, lambda: browser.execute_script(wide), "the preview image")
    sees(browser, ["64-bit hash"])
    browser.get(browser.find_element("css selector", "a[href='/assets/t2i/filtered']").get_attribute("href"))
    sees(browser, ["Records", "Statistics"])


def test_our_link_leaves_the_launchpads_button_free(browser: webdriver.Chrome, server: str) -> None:
    overlaps = """
        const button = [...document.querySelectorAll('button')].find(b => /Launch Run/i.test(b.innerText));
        if (!button) return null;
        const link = document.querySelector('#nextscale-link');
        const [a, b] = [button, link].map(one => one.getBoundingClientRect());
        return [a.left < b.right && b.left < a.right && a.top < b.bottom && b.top < a.bottom];
    """
    browser.set_window_size(1280, 800)
    location = REPOSITORY["repositoryLocationName"]
    browser.get(f"{server}/dagster/locations/{location}/jobs/bring_up_to_date/playground")
    wait_on_page(browser, lambda: browser.find_elements("css selector", ".CodeMirror"), "the launchpad")
    assert wait_on_page(browser, lambda: browser.execute_script(overlaps), "the launch button") == [False]


@pytest.mark.chaos
def test_an_asset_is_made_by_a_click(browser: webdriver.Chrome, server: str, project: Project) -> None:
    wanted = dg.AssetRecordsFilter(asset_key=asset_key("t2i/topics"), asset_partitions=[DROP])
    browser.get(f"{server}/dagster/assets/t2i/topics?view=partitions&partition={DROP}")
    click(browser, "Materialize")
    click(browser, "Launch 1 run")
    with dg.DagsterInstance.from_config(str(Path(project.home) / "dagster")) as instance:
        found = wait_on_page(
            browser,
            lambda: instance.fetch_materializations(wanted, limit=1).records,
            "t2i/topics to be materialized",
        )
    event = found[0].asset_materialization
    assert event is not None
    assert event.metadata["kept"].value == 40
    browser.refresh()
    sees(browser, ["fingerprint"])


@pytest.mark.chaos
def test_a_rejected_picture_is_found_and_kept_by_moving_a_slider(
    browser: webdriver.Chrome, server: str, project: Project
) -> None:
    browser.get(f"{server}/data")
    browser.find_element("css selector", "[name=reason][value=blurred]").send_keys(webdriver.Keys.SPACE)
    sees(browser, ["\n2 records"])
    assert browser.switch_to.active_element.get_attribute("name") == "reason", "the keyboard keeps its place"
    browser.find_element("css selector", ".tile > a").click()
    click(browser, "Which models read this?", "a")
    sees(browser, [f"{MARKUP}.png rejected", "Rejected as “blurred”", "filtered blurred"])
    caption = browser.find_element("css selector", "#edit textarea").get_property("value")
    assert "<script>document.title" in caption
    assert browser.execute_script("return [...document.images].every(image => image.naturalWidth)")
    record = browser.current_url
    click(browser, "Adjust this threshold", "a")
    sees(browser, ["0 would newly pass"])
    browser.find_element("css selector", "[aria-label=min_sharpness]").send_keys(webdriver.Keys.HOME)
    sees(browser, ["2 would newly pass", MARKUP, "recounted"])
    shown = browser.execute_script("""
        return [...document.querySelectorAll('[data-count]')].map(row =>
            [row.closest('table').dataset.stage ?? 't2i/filtered', row.dataset.count,
             +row.cells[2].innerText]);
    """)
    click(browser, "Save and rerun curation")
    sees(browser, ["--select=t2i/*"])
    wait_on_page(browser, lambda: "is running." not in text_of(browser), "the curation to end")
    assert "has finished." in text_of(browser)
    browser.get(record)
    assert f"{MARKUP}.png kept" in text_of(browser)
    made = {
        place.asset.key: place.manifest.counts for place in resume(project.home).places() if place.manifest
    }
    stages = ("t2i/filtered", "t2i/topics", "t2i/balanced", "t2i/deduplicated")
    real = {(key, *pair) for key in stages for pair in {**made[key].rejected, "kept": made[key].kept}.items()}
    assert {tuple(row) for row in shown if row[2]} == real
    assert {"exact_duplicate", "over_quota"} <= {reason for _, reason, _ in real}


def test_a_picture_is_drawn_and_edited(browser: webdriver.Chrome, server: str, tmp_path: Path) -> None:
    corner = """
        const image = document.querySelector('.result');
        const canvas = new OffscreenCanvas(64, 64).getContext('2d');
        return image.decode().then(() => canvas.drawImage(image, 0, 0))
            .then(() => canvas.getImageData(3, 3, 1, 1).data[1]);
    """
    browser.get(f"{server}/draw")
    browser.find_element("name", "seed").send_keys("3")
    browser.find_element("name", "prompt").send_keys("a red circle on a white background\n")
    sees(browser, ["Finished.", "scenes, seed 3"])
    assert len(browser.find_elements("css selector", ".scales img")) == 6
    assert browser.execute_script(corner) > 200
    click(browser, "Edit this image")
    browser.switch_to.active_element.send_keys("Change the background to black.\n")
    sees(browser, ["Change the background", "Finished."])
    assert browser.execute_script(corner) < 60
    assert not browser.find_element("css selector", ".warnings").is_displayed()
    probe_images()[0].save(tmp_path / "photo.png")
    browser.find_element("id", "files").send_keys(str(tmp_path / "photo.png"))
    browser.switch_to.active_element.send_keys(webdriver.Keys.CONTROL, "a", webdriver.Keys.NULL, "a daisy\n")
    sees(browser, ["cannot reconstruct the input image", "shipped model flowers or flowers-v2", "Finished."])
    assert browser.find_element("css selector", ".warnings img").get_property("naturalWidth") == 128


def read_history(browser: webdriver.Chrome) -> list[str]:
    """Return the prompts in the history of the Generate page, newest first."""
    return browser.execute_script(
        "return [...document.querySelectorAll('#history h3')].map(h => h.textContent)"
    )


def test_generated_images_stay_with_their_settings_in_this_browser_only(
    browser: webdriver.Chrome, server: str
) -> None:
    def read_field(name: str) -> str:
        return browser.find_element("name", name).get_property("value")

    def read_bytes(selector: str) -> list[int]:
        script = """
            const image = document.querySelector(arguments[0]);
            const canvas = new OffscreenCanvas(64, 64).getContext('2d');
            image.loading = 'eager';
            return image.decode().then(() => canvas.drawImage(image, 0, 0))
                .then(() => [...canvas.getImageData(0, 0, 64, 64).data]);
        """
        return browser.execute_script(script, selector)

    prompt, instruction = f"a red circle {MARKUP}", "Change the background to black."
    browser.get(f"{server}/draw")
    browser.find_element("name", "guidance").send_keys("2.5")
    browser.find_element("name", "prompt").send_keys(f"{prompt}\n")
    click(browser, "Edit", "#history button")
    browser.switch_to.active_element.send_keys(f"{instruction}\n")
    wait_on_page(browser, lambda: len(read_history(browser)) == 2, "the edit to be stored")
    edited = read_bytes(".result")
    browser.get(f"{server}/draw?model=emoji")
    sees(browser, [prompt, "guidance 2.5", "Edited from"])
    assert read_history(browser) == [instruction, prompt]
    assert read_bytes(".generated") == edited != read_bytes(".sources img")
    click(browser, "Reuse settings", "#history li:first-child button")
    assert [read_field(name) for name in ("prompt", "model", "guidance")] == [instruction, "scenes", "2.5"]
    click(browser, "Edit", "#go")
    sees(browser, ["Finished."])
    assert read_bytes(".result") == edited, "the random seed and the input image were restored"
    click(browser, "Remove")
    wait_on_page(browser, lambda: read_history(browser) == [instruction] * 2, "the oldest image to go")
    browser.refresh()
    sees(browser, ["Edited from"])
    assert read_history(browser) == [instruction] * 2
    shared = f"http://127.0.0.1:{int(server.rpartition(':')[2]) + 1}"
    browser.get(f"{shared}/?token={TOKEN}")
    sees(browser, ["read-only"])
    assert browser.execute_script("return indexedDB.databases()") == []
    assert browser.execute_script("return fetch('/draw').then(response => response.status)") == 404
    browser.get(f"{server}/draw")
    sees(browser, ["Edited from"])
    browser.find_element("id", "clear-history").click()
    browser.switch_to.alert.accept()
    wait_on_page(browser, lambda: not read_history(browser), "the history to be cleared")


def test_an_image_is_in_the_history_although_the_user_left_while_it_was_generated(
    browser: webdriver.Chrome, server: str
) -> None:
    def count_requests() -> int:
        return browser.execute_script("""
            const { home } = document.querySelector('#history').dataset;
            return import('/static/image_store.js')
                .then(({ ImageStore }) => new ImageStore(home).listRequests()).then((all) => all.length);
        """)

    def start(prompt: str) -> None:
        """Start two generations, whose responses never reach this page."""
        browser.get(f"{server}/draw?model=scenes&versus=builtin")
        browser.execute_script("""
            const send = fetch;
            window.sent = 0;
            window.fetch = (url, options) => new Promise((_, reject) => {
                send(url, options).then(() => window.sent++, reject);
                options.signal?.addEventListener('abort', () => reject(options.signal.reason));
            });
        """)
        browser.find_element("name", "prompt").send_keys(f"{prompt}\n")
        wait_on_page(browser, lambda: browser.execute_script("return sent") == 2, "both requests to start")
        assert count_requests() == 2

    start("a blue star")
    click(browser, "Cancel", "#cancel")
    wait_on_page(browser, lambda: not count_requests(), "the requests to be forgotten")
    start("a red square")
    assert read_history(browser) == []
    browser.get(f"{server}/training")
    browser.get(f"{server}/draw")
    sees(browser, ["Finished."])
    assert (read_history(browser), count_requests()) == (["a red square"] * 2, 0)


def test_the_history_keeps_the_newest_images_within_its_limits(
    browser: webdriver.Chrome, server: str
) -> None:
    script = """
        const [home, sizes] = arguments;
        return import('/static/image_store.js').then(async ({ ImageStore }) => {
            const store = new ImageStore(home, 3, 10000);
            const half = (size) => new Blob([new Uint8Array(size / 2)]);
            for (const size of sizes) {
                await store.add({ image: half(size), inputs: [half(size)] }).catch(() => {});
            }
            return (await store.list()).map((entry) => 2 * entry.image.size);
        });
    """
    browser.get(f"{server}/draw")
    sees(browser, ["Generate"])
    limits = browser.execute_script("return {...document.querySelector('#history').dataset}")
    assert (int(limits["maxImages"]), int(limits["maxBytes"])) == (MAX_HISTORY_IMAGES, MAX_HISTORY_BYTES)
    assert browser.execute_script(script, "a", [10, 20, 30, 40]) == [40, 30, 20]
    assert browser.execute_script(script, "a", [6000, 5000]) == [5000]
    assert browser.execute_script(script, "a", [10002]) == [5000], "an image that is too large displaces none"
    assert browser.execute_script(script, "another home", []) == []


def test_a_setting_is_checked_previewed_and_saved(
    browser: webdriver.Chrome, server: str, project: Project
) -> None:
    def type_limit(text: str) -> None:
        field = browser.find_element("name", "curation.t2i.filters.max_aspect")
        field.send_keys(webdriver.Keys.CONTROL, "a", webdriver.Keys.NULL, text)

    before = resume(project.home).recipe
    browser.get(f"{server}/settings?words=max_aspect")
    type_limit("wide")
    sees(browser, ["valid number"])
    assert not browser.find_element("id", "save").is_enabled()
    type_limit("2.5")
    sees(browser, ["will run again: t2i/filtered"])
    assert resume(project.home).recipe == before
    click(browser, "Save")
    sees(browser, ["Saved."])
    assert resume(project.home).recipe.curation.t2i.filters.max_aspect == 2.5
    click(browser, "Set by the Settings page", "a")
    click(browser, "Take back", "[value$=max_aspect]")
    wait_on_page(browser, lambda: resume(project.home).recipe == before, "the setting to be taken back")


def test_dagster_marks_a_stale_asset_and_gives_the_reason(
    browser: webdriver.Chrome, server: str, project: Project
) -> None:
    def read_marked() -> str:
        return browser.execute_script(
            "return [...document.querySelectorAll('[data-stale]')].map(node => node.textContent).join()"
        )

    before = resume(project.home).recipe.curation.t2i.filters.min_entropy
    begin(project.home, None, ["curation.t2i.filters.min_entropy=0.0625"])
    try:
        browser.get(f"{server}/dagster/assets/t2i/filtered?view=lineage")
        sees(browser, ["scored", " stale"])
        wait_on_page(browser, lambda: "filtered" in read_marked(), "the stale asset to be marked")
        assert "scored" not in read_marked()
        browser.get(f"{server}/dagster/assets?view=flat&asset-selection=key%3A%22t2i%2F*%22")
        script = "return [...document.querySelectorAll('[data-stale-link]')].map(a => a.pathname).join()"
        wait_on_page(
            browser, lambda: "t2i/filtered" in browser.execute_script(script), "the catalogue's mark"
        )
        assert "scored" not in browser.execute_script(script)
        browser.get(f"{server}/dagster/assets/t2i/filtered?view=checks&checkDetail=up_to_date")
        sees(browser, ["stale: ", "min_entropy", "0.0625", "Execute all"])
    finally:
        begin(project.home, None, [f"curation.t2i.filters.min_entropy={before}"])


def test_pages_fit_a_phone_and_load_nothing_from_elsewhere(browser: webdriver.Chrome, server: str) -> None:
    size = {"width": 360, "height": 700, "deviceScaleFactor": 1, "mobile": False}
    browser.execute_cdp_cmd("Emulation.setDeviceMetricsOverride", size)
    for path in (
        "",
        "data",
        "thresholds",
        "training",
        "variants",
        "draw",
        "settings",
        "start",
        "assets/t2i/filtered",
    ):
        browser.get(f"{server}/{path}")
        assert browser.execute_script("return document.documentElement.scrollWidth") <= 360, path
        assert browser.get_log("browser") == [], "where the content security policy reports what it blocks"


@pytest.mark.parametrize("path", ["/stop", "/settings/preview", "/dagster/graphql?query={version}"])
def test_another_site_is_refused(browser: webdriver.Chrome, server: str, path: str) -> None:
    assert httpx.post(server + path, follow_redirects=True, timeout=DEADLINE_SECONDS).is_success
    browser.get("data:text/html," + quote(f'<form method="post" action="{server}{path}"><button>Win'))
    click(browser, "Win")
    sees(browser, ["Cross-site requests are refused"])


@needs_linux("a second loopback address")
def test_the_shared_port_needs_the_token_and_only_reads(server: str) -> None:
    port = int(server.rpartition(":")[2])
    with pytest.raises(httpx.TransportError):
        httpx.get(f"http://127.0.0.2:{port}", trust_env=False)
    with httpx.Client(
        base_url=f"http://127.0.0.2:{port + 1}",
        follow_redirects=True,
        trust_env=False,
        timeout=DEADLINE_SECONDS,
    ) as guest:
        assert guest.get("/data").status_code == 401
        assert "read-only" in guest.get("/data", params={"token": TOKEN}).text
        assert guest.post("/stop").status_code == 403
        assert guest.get("/dagster/server_info").status_code == 404
