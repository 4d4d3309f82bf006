"""Compare, in a browser and on the command line: each family's metrics and results, and what is missing."""

import html
import json
import shutil
import threading
from pathlib import Path
from urllib.parse import urlencode

import numpy as np
import pyarrow.parquet as pq
import pytest
from PIL import Image, ImageOps
from tests.pipelines.browser import browser as browser
from tests.pipelines.browser import click, sees, text_of, wait_on_page
from tests.pipelines.pages.served import serve_pages as serve_pages
from tests.pipelines.pages.test_pages import addresses, visit
from tests.pipelines.test_unified import ONE_WORKER, call
from tests.unified_inputs import as_options, name_sources, shrink_captioned_steps, write_unified_inputs
from tests.waiting import JOB_DEADLINE_SECONDS

from nextscale.jobs.train.held_out.by_family import read_family_curves
from nextscale.pipelines.pages.training import compare_page
from nextscale.pipelines.workspace.models.resolve import find_stored

pytestmark = pytest.mark.usefixtures("ray_session")

S = "stages.pretrain_large."
MARKUP = "<img src=x onerror=alert(1)>"
NOTE = "<b>learns nothing</b> [/red]"
LOSS = "held-out loss"


def run(home, *arguments):
    done = call(home, *arguments)
    assert done.returncode == 0, done.stderr
    return done.stdout


def try_out(home, name, settings):
    """Train the last stage as an experiment, without its evaluations."""
    run(
        home,
        "run",
        "--experiment",
        "--select=training/pretrain_large",
        f"--name={name}",
        *as_options(settings),
    )


def compare(home, *arguments):
    return json.loads(run(home, "compare", "--json", *arguments))


def locate_evaluation(home, model):
    return Path(find_stored(model, str(home), None).evaluation("families"))


def _add_edits(folder):
    """Write enough further edits that a clear gain is beyond noise."""
    for number in range(8, 32):
        pixels = np.random.default_rng(number).integers(256, size=(24, 24, 3), dtype=np.uint8)
        (before := Image.fromarray(pixels).resize((96, 96))).save(folder / f"control/{number}.png")
        ImageOps.grayscale(before).convert("RGB").save(folder / f"target/{number}.png")
        (folder / f"target/{number}.txt").write_text("Make it black and white.")


@pytest.fixture(scope="module")
def trained(ray_session, tmp_path_factory):
    """A home with photos and edits, whose recipe has no family evaluation. MARKUP's last stage is idle."""
    root = tmp_path_factory.mktemp("compare")
    settings = write_unified_inputs(root) | ONE_WORKER | name_sources(root, "t2i", "edit")
    _add_edits(root / "edits")
    settings |= shrink_captioned_steps(root) | {"metrics": None}
    settings |= {"family_evaluation": None, "overview": False, S + "steps": 41, S + "checkpoint_every": 41}
    settings |= {f"stages.{one}.packing.held_out": 0.3 for one in ("pretrain_small", "pretrain_large")}
    run(
        root / "home",
        "run",
        "--recipe=unified",
        "--select=training/pretrain_large",
        "--name=good",
        *as_options(settings),
    )
    try_out(root / "home", MARKUP, {S + "learning_rate": 0, S + "steps": 2})
    run(root / "home", "label", MARKUP, "--note", NOTE)
    run(root / "home", "compare", "good", "--evaluate")
    return root / "home"


@pytest.fixture(scope="module")
def evaluated(trained, tmp_path_factory):
    """A copy of the home, in which both models are evaluated."""
    home = shutil.copytree(trained, tmp_path_factory.mktemp("evaluated") / "home", symlinks=True)
    run(home, "compare", "good", MARKUP, "--evaluate")
    return home


@pytest.fixture
def home(evaluated, tmp_path):
    return shutil.copytree(evaluated, tmp_path / "home", symlinks=True)


def test_the_page_computes_what_is_missing_and_shows_the_commands_figures(
    trained, tmp_path, browser, serve_pages
):
    home = shutil.copytree(trained, tmp_path / "home", symlinks=True)
    address = serve_pages(home)
    recipe = (home / "recipes/current.yaml").read_text()
    browser.get(f"{address}/variants?{urlencode({'model': [MARKUP, 'good']}, doseq=True)}")
    sees(browser, [f"{MARKUP} lacks: losses and results by family", NOTE, "47 (pretrain_small 6,"])
    assert not browser.find_elements("css selector", ".verdict")
    click(browser, "Compute what is missing")
    sees(browser, ["This page reloads when they are finished"])
    wait_on_page(browser, lambda: browser.find_elements("css selector", ".verdict"), "the verdicts")
    assert "lacks" not in text_of(browser)
    assert (home / "recipes/current.yaml").read_text() == recipe
    assert find_stored(None, str(home), None).title == "good"

    printed = " ".join(run(home, "compare", MARKUP, "good").split())
    assert f"{MARKUP}: {NOTE}" in printed
    cells = browser.execute_script(
        "return [...document.querySelectorAll('#families td[data-model=good]')].map(one => one.innerText)"
    )
    assert len(cells) >= 4  # Both families have a loss. Edits also have two scores.
    for value, difference in (" ".join(cell.split()).split(" ", 1) for cell in cells):
        assert any(f"good {value} {count} {difference}" in printed for count in range(1, 33))

    for width in (1400, 390):
        size = {"width": width, "height": 4000, "deviceScaleFactor": 1, "mobile": False}
        browser.execute_cdp_cmd("Emulation.setDeviceMetricsOverride", size)
        overflowing = "return [document.documentElement, ...document.querySelectorAll('.scrolls')]"
        assert not browser.execute_script(overflowing + ".some(one => one.scrollWidth > one.clientWidth)")
    example = browser.find_element("css selector", "#results-edit .example")
    images = example.find_elements("css selector", "img")
    assert [one.get_attribute("alt") for one in images] == ["input", "true", MARKUP, "good"]
    wait_on_page(browser, lambda: all(one.get_property("naturalWidth") for one in images), "the images")
    assert images[2].location["y"] == images[3].location["y"]
    assert images[2].get_attribute("src") != images[3].get_attribute("src")
    assert not browser.find_elements("css selector", "img[src=x], .model-note b")
    assert "better in" in text_of(browser)
    click(browser, "Use as the baseline", "a")
    sees(browser, ["good baseline", "worse in"])


def test_a_slow_comparison_shows_its_progress(evaluated, browser, serve_pages, monkeypatch):
    released, real = threading.Event(), compare_page.compare

    def compare_slowly(*arguments, **options):
        assert released.wait(timeout=JOB_DEADLINE_SECONDS)
        return real(*arguments, **options)

    monkeypatch.setattr(compare_page, "compare", compare_slowly)
    browser.get(f"{serve_pages(evaluated)}/training")
    try:
        # The driver would wait for the end of the page, so the page is read through a script.
        first = browser.execute_async_script(
            "fetch('/variants').then(one => one.body.getReader().read())"
            ".then(({value}) => arguments[0](new TextDecoder().decode(value)))"
        )
    finally:
        released.set()
    assert ("<progress" in first, "By family" in first) == (True, False)
    browser.get(browser.current_url.replace("/training", "/variants"))
    assert ("Reading the results" in text_of(browser), "By family" in text_of(browser)) == (False, True)


def test_a_model_that_has_learnt_is_better_and_equals_its_own_checkpoint(home):
    found = compare(home, MARKUP, "good")
    losses = found["families"]["edit"][LOSS]
    difference = losses["good"]["difference"]
    assert difference["mean"] == pytest.approx(losses["good"]["value"] - losses[MARKUP]["value"])
    assert (difference["verdict"], losses["good"]["incomparable"]) == ("better", "")
    assert f"{MARKUP}: worse in " in run(home, "compare", "good", MARKUP)
    itself = compare(home, "good", "good@41", "--evaluate")["families"]["edit"]
    assert {one["good@41"]["difference"]["verdict"] for one in itself.values()} == {"same"}


def test_a_familys_loss_is_that_of_the_evaluation_and_not_that_of_the_augmented_curve(evaluated):
    found = compare(evaluated, "good", MARKUP)
    rows = pq.read_table(locate_evaluation(evaluated, "good") / "data/losses.parquet").to_pylist()
    rows = [row for row in rows if row["family"] == "t2i"]
    loss = sum(row["loss"] * row["tokens"] for row in rows) / sum(row["tokens"] for row in rows)
    shown = {family: own[LOSS]["good"]["value"] for family, own in found["families"].items()}
    curves = read_family_curves(find_stored("good", str(evaluated), None).place.folder)
    assert shown["t2i"] == pytest.approx(loss) != curves["t2i"][41]
    assert shown["edit"] == pytest.approx(curves["edit"][41], abs=1e-4)  # Only single images have views.
    assert "held-out loss of t2i" not in found["metrics"]["training"]


def test_only_a_short_trainings_loss_is_withheld(evaluated):
    assert compare(evaluated, "good", MARKUP)["metrics"]["training"]["loss"][MARKUP]["difference"] is None
    assert compare(evaluated, "good", "good@41")["metrics"]["training"]["loss"]["good@41"]["difference"]
    with visit(evaluated) as visitor:
        rows = visitor.read("/training/all", sort="loss").split("<tr data-model=")[1:]
    assert [("<bdi>good<" in row, "too few steps" in row) for row in rows][:2] == [
        (True, False),
        (False, True),
    ]


def test_models_with_other_held_out_documents_are_compared_only_on_the_shared_ones(home):
    try_out(home, "fewer", {S + "packing.held_out": 0.15, S + "steps": 2})
    losses = compare(home, "good", "fewer", "--evaluate")["families"]["edit"][LOSS]
    assert losses["fewer"]["incomparable"] == "other documents"
    assert (
        losses["fewer"]["difference"]["documents"]
        == losses["fewer"]["documents"]
        < losses["good"]["documents"]
    )
    with visit(home) as visitor:
        assert "not comparable" in visitor.read("/variants", model=["good", "fewer"])
        assert "not comparable" not in visitor.read("/variants", model=["good", MARKUP])

    path = locate_evaluation(home, "good") / "data/losses.parquet"  # Earlier releases lack these columns.
    pq.write_table(pq.read_table(path).drop_columns(["content_hash", "origin"]), path)
    losses = compare(home, "good", "fewer", MARKUP)["families"]["edit"][LOSS]
    assert (losses["fewer"]["incomparable"], losses["fewer"]["difference"]) == ("other packs", None)
    assert losses[MARKUP]["difference"]["verdict"] == "worse"


def test_with_another_tokenizer_only_the_generated_images_are_comparable(home):
    try_out(home, "other", {"tokenizer.sizes.codebook_size": 8, S + "steps": 2})
    metrics = compare(home, "good", "other", "--evaluate")["families"]["edit"]
    assert (metrics[LOSS]["other"]["incomparable"], metrics[LOSS]["other"]["difference"]) == (
        "other tokenizers",
        None,
    )
    assert metrics["pixel error"]["other"]["difference"]["interval"]


def test_a_forgotten_example_is_hidden_and_a_purge_removes_its_copies(home):
    folders = [locate_evaluation(home, name) for name in ("good", MARKUP)]
    with visit(home) as visitor:
        urls = addresses(visitor.read("/variants", model=["good", MARKUP]), "/variants/result", "src")
    gone, *_, kept = (url for url in urls if "/edit/" in url)
    example = gone.split("/")[-2]
    run(home, "forget", example, "--yes")
    with visit(home) as visitor:
        assert [visitor.get(url).status_code for url in (gone, kept)] == [404, 200]
        page = visitor.read("/variants", model=["good", MARKUP])
        assert (example in page, html.escape(kept) in page) == (False, True)
    run(home, "forget", example, "--purge", "--yes")
    assert not any(folder.exists() for folder in folders)
    assert "cannot be computed: the model's packs were removed" in run(home, "compare", "good", MARKUP)


def test_a_failed_evaluation_is_reported_and_the_others_go_on(trained, tmp_path):
    home = shutil.copytree(trained, tmp_path / "home", symlinks=True)
    for weights in Path(find_stored(MARKUP, str(home), None).place.folder).glob("model/*.safetensors"):
        weights.write_bytes(b"")
    done = call(home, "compare", "--json", "--evaluate", MARKUP, "good@41")
    assert done.returncode != 0
    assert f"{MARKUP}: " in done.stderr.splitlines()[-1]
    assert list(json.loads(done.stdout)["missing"]) == [MARKUP]


def test_a_run_reuses_the_evaluation_and_clean_keeps_it(home):
    run(home, "clean", "--stale", "--yes")
    built = json.loads(
        run(
            home, "run", "--json", "--set=family_evaluation={encoder: null}", "--select=evaluation/*/families"
        )
    )
    assert {one["asset"]: one["reused"] for one in built["assets"]}["evaluation/pretrain_large/families"]


def test_wrong_requests_queue_nothing(trained):
    with visit(trained) as visitor:
        for name in ("gone", "--help", "/tmp/model"):
            assert visitor.post("/variants/evaluate", data={"lacking": name}).status_code == 400
        assert visitor.get("/variants?model=gone").status_code == 400
        assert visitor.site.commands.queue.read() == []
        assert "Compute what is missing" in visitor.read("/variants")
    with visit(trained, read_only=True) as visitor:
        assert visitor.post("/variants/evaluate", data={"lacking": MARKUP}).status_code == 403
        assert "Compute what is missing" not in visitor.read("/variants")
