"""The command line, the Python API, the web UI and Dagster agree on counts, staleness and the model."""

import json
import re
import shutil
from pathlib import Path

import dagster as dg
import pytest
from tests.pipelines.browser import browser as browser
from tests.pipelines.browser import click as click_button
from tests.pipelines.browser import sees, text_of, wait_on_page
from tests.pipelines.cli.conftest import in_process as in_process
from tests.pipelines.cli.test_cli_training_life import COLOURS, S
from tests.pipelines.pages.served import serve_pages as serve_pages
from tests.pipelines.pages.test_pages import visit
from tests.pipelines.pages.test_sweeps import click as click
from tests.pipelines.pages.test_sweeps import read_current_everywhere
from tests.pipelines.pages.test_sweeps import trained as trained

import nextscale
from nextscale.assets.planner.staleness_check import UP_TO_DATE, update_staleness_checks
from nextscale.infra.errors import UserError
from nextscale.jobs.train.progress import shown_progress
from nextscale.pipelines.staleness_sensor import name_current_model
from nextscale.pipelines.workspace.home import resume
from nextscale.pipelines.workspace.models.resolve import find_stored

pytestmark = pytest.mark.usefixtures("ray_session")

TRAININGS = {"training/finetune", "training/later"}


@pytest.fixture
def home(trained, tmp_path):
    return str(shutil.copytree(trained, tmp_path / "home", symlinks=True))


def read_dagster(home, keys, final):
    """Return the kept records, the stale assets and the current model, from Dagster's event log alone."""
    with resume(home).open_instance() as instance:
        project = resume(home).project()
        # The sensor does this under `nextscale up`.
        update_staleness_checks(project, instance, name_current_model(project, instance))
        checks = [dg.AssetCheckKey(dg.AssetKey.from_user_string(key), UP_TO_DATE) for key in keys]
        found = instance.event_log_storage.get_latest_asset_check_execution_by_key(checks)
        latest = instance.get_latest_materialization_event(dg.AssetKey.from_user_string(final))
    results = {key.asset_key.to_user_string(): one.evaluation for key, one in found.items()}
    stale = {key for key, one in results.items() if not one.passed}
    current = results["training/later"].metadata["current model"].value
    return latest.asset_materialization.metadata["kept"].value, stale, current


def read_agreed(home, run):
    """Return the kept records, the stale assets and the current model, after comparing all four surfaces."""
    project, status = nextscale.Project(home=home), json.loads(run("status", "--json").stdout)
    states = {one.asset: one.state for one in project.status()}
    stale = {key for key, state in states.items() if state != "fresh"}
    api = project.datasets()["t2i"]["kept"], stale, project.current_model()
    (listed,) = (one for one in json.loads(run("models", "--json").stdout)["models"] if one["current"])
    dataset = status["datasets"]["t2i"]
    cli = (
        dataset["kept"],
        {one["asset"] for one in status["assets"] if one["state"] != "fresh"},
        listed["name"],
    )
    with visit(home) as visitor:
        page = visitor.read("/")
        gallery = visitor.get("/data").url.path
        assert gallery == f"/data/{dataset['assets'][0]}"
        assert len(visitor.sources(gallery, status="kept")) == api[0]
    pages = (
        int(re.search(r'data-step="curation".*?<b>(\d+)</b>', page, re.DOTALL)[1]),
        set(re.findall(r'<li class="(?!fresh)\w+" data-stage="(.*?)"', page)),
        re.search(r'id="current-model".*?<bdi>(.*?)</bdi>', page)[1],
    )
    assert re.search(rf"<b>{listed['step']}</b> <small>steps of", page)
    assert api == cli == pages == read_dagster(home, states, dataset["assets"][0])
    assert set(read_current_everywhere(home, run)) == {api[2]}
    return api


def list_outputs(home):
    return {one.asset: one.folder for one in nextscale.Project(home=home).status() if one.counts}


def test_all_surfaces_agree_after_a_setting_a_correction_and_a_trial(home, click, in_process):
    count = len(COLOURS)
    assert read_agreed(home, in_process) == (count, set(), "last")

    assert click("/settings", {S + "learning_rate": "0.0002", f"was:{S}learning_rate": "0.0003"}) == []
    assert read_agreed(home, in_process) == (count, TRAININGS, "last")

    nextscale.Project(home=home).correct([{"record": "0.png", "action": "reject"}], apply=False)
    with visit(home) as visitor:
        page = visitor.read("/corrections")
    now, later = (
        re.search(rf'id="builds-{when}">(.*?)</p>', page, re.DOTALL)[1] for when in ("now", "later")
    )
    before = list_outputs(home)
    assert click("/corrections/apply", {}) == [0]
    built = {key for key, folder in list_outputs(home).items() if before.get(key) != folder}
    assert built == set(re.findall("<code>(.*?)</code>", now)) == {"t2i/corrected"}
    stale = set(re.findall("<code>(.*?)</code>", later))
    assert stale > TRAININGS
    assert read_agreed(home, in_process) == (count - 1, stale, "last")

    # The trial also trains the earlier stage, whose new model belongs to the project's recipe.
    recipe = resume(home).recipe
    assert click("/training/launch", {"stage": "later", "steps": "1", "name": "trial"}) == [0]
    assert read_agreed(home, in_process) == (count - 1, {"training/later"}, "last")

    assert click("/training/current", {"model": "trial"}) == []
    assert read_agreed(home, in_process)[2] == "trial"
    assert resume(home).recipe == recipe

    nextscale.Project(home=home).build(name="new")
    assert read_agreed(home, in_process) == (count - 1, set(), "new")

    # The data of `last` has changed, so adopting its settings leaves it stale.
    assert nextscale.Project(home=home).adopt("last", dry_run=True) == {S + "learning_rate": 3e-4}
    assert resume(home).recipe == recipe
    assert click("/training/adopt", {"model": "last"}) == [0]
    assert read_agreed(home, in_process) == (count - 1, TRAININGS, "last")


def test_a_chosen_model_outlasts_settings_cleaning_and_a_copy(home, in_process, tmp_path):
    project = nextscale.Project(home=home)
    assert "current model: first" in in_process("adopt", "first", "--keep-settings").stdout
    nextscale.Project(None, home, [S + "steps=5"]).build("packs/finetune")
    assert in_process("clean", "--stale", "--yes").returncode == 0
    copy = shutil.copytree(home, tmp_path / "copy", symlinks=True, copy_function=shutil.copy)
    assert project.current_model() == nextscale.Project(home=copy).current_model() == "first"
    with pytest.raises(UserError, match="only a finished training"):
        project.adopt("first@3", keep_settings=True)
    Path(home, "recipes/current-model.json").write_text("{}")
    assert "Remove the file, and choose the model again" in in_process("models").stderr


def test_a_shared_ui_cannot_choose_a_model_or_see_its_settings(home):
    with visit(home, read_only=True) as visitor:
        assert not visitor.post("/training/current", data={"model": "first"}).is_success
        assert not visitor.get("/training/adopt?model=first").is_success
        assert not visitor.get("/training/current?model=first").is_success
        assert "Make current…</button>" not in visitor.read("/training")
    assert nextscale.Project(home=home).current_model() == "last"


def test_the_corrections_page_offers_no_redo_that_would_be_refused(home):
    project = nextscale.Project(home=home)
    project.correct([{"record": "0.png", "text": "one"}], apply=False)
    project.undo()
    with visit(home) as visitor:
        assert ">Redo</button>" in visitor.read("/corrections")
        project.correct([{"record": "0.png", "text": "two"}], apply=False)
        page = visitor.read("/corrections")
    assert ">Redo</button>" not in page
    assert "correction 2 would overrule it" in page


def test_a_model_is_chosen_and_its_chart_stays_in_a_browser(home, browser, serve_pages):
    def read(selector):
        return browser.execute_script(
            "return [...document.querySelectorAll(arguments[0])].map(e => e.innerText)", selector
        )

    nextscale.Project(None, home, [S + "learning_rate=1e-5"]).build("training/finetune", name="slow")
    folder = find_stored("slow", home, None).place.folder
    browser.get(f"{serve_pages(home)}/training")
    sees(browser, ["slow finished", "held-out loss by family"])
    curve = "#activity figure:last-child .u-label"
    wait_on_page(browser, lambda: "t2i" in read(curve), "the curve of the family")
    url = browser.execute_script(
        "return JSON.parse(document.querySelector('#activity figure:last-child').dataset.lines)[0].url"
    )
    with visit(home) as visitor:
        assert visitor.get(url).json()["values"][0] == [0, 3]
    assert "Before its first step" not in text_of(browser)
    with shown_progress(f"{folder[:-16]}{'0' * 16}"):
        sees(browser, ["Before its first step, the training loads its model"])

    browser.get(browser.current_url)
    click_button(browser, "Make current", "[data-model^='later/'] button")
    sees(browser, ["will use last by default, instead of slow", S + "learning_rate", "1e-05", "0.0003"])
    assert nextscale.Project(home=home).current_model() == "slow"
    click_button(browser, "Make it current")
    wait_on_page(browser, lambda: read("[data-model]:has(.current) bdi") == ["last"], "`last` to be current")
    click_button(browser, "Adopt…", "[data-model^='later/'] button")
    sees(browser, ["Adopting changes 1 setting", S + "learning_rate", "1e-05", "0.0003"])
    assert resume(home).recipe.stages["finetune"].learning_rate == 1e-5
