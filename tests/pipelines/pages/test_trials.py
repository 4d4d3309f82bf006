"""A trial changes neither the recipe, nor the current model, nor what is stale, wherever it is launched."""

import re
import shutil
from pathlib import Path

import dagster as dg
import pytest
from selenium.webdriver import Keys
from tests.pipelines.browser import browser as browser
from tests.pipelines.browser import click as click_button
from tests.pipelines.browser import sees, wait_on_page
from tests.pipelines.cli.conftest import in_process as in_process
from tests.pipelines.cli.test_cli_training_life import S
from tests.pipelines.pages.served import serve_pages as serve_pages
from tests.pipelines.pages.test_pages import visit
from tests.pipelines.pages.test_sweeps import click as click
from tests.pipelines.pages.test_sweeps import trained as trained
from tests.unfitted import begin

import nextscale
from nextscale.assets.checks import Verdict
from nextscale.assets.execution import at_launch
from nextscale.assets.execution import build as steps
from nextscale.assets.graph import job_assets
from nextscale.assets.planner.plan import statuses
from nextscale.assets.planner.staleness_check import UP_TO_DATE, update_staleness_checks
from nextscale.assets.train import training
from nextscale.jobs.curate.corrections.log import Target
from nextscale.pipelines.build_definitions import build_definitions
from nextscale.pipelines.pages.training import watching
from nextscale.pipelines.project import project_from_environment
from nextscale.pipelines.workspace.data.matched_corrections import MatchedCorrections
from nextscale.pipelines.workspace.home import resume
from nextscale.pipelines.workspace.models.experiments import is_experiment
from nextscale.pipelines.workspace.models.labels import find_named_run, run_of
from nextscale.pipelines.workspace.models.resolve import find_stored

pytestmark = pytest.mark.usefixtures("ray_session")

EVALUATED = ["evaluation.stages=[finetune]", "evaluation.prompts=[a ring]", "evaluation.samples_per_prompt=1"]
TRAINING = dg.AssetKey(["training", "finetune"])


@pytest.fixture
def home(trained, tmp_path):
    return str(shutil.copytree(trained, tmp_path / "home", symlinks=True))


@pytest.fixture
def launchpad(home, monkeypatch):
    """`launchpad(job, **config)` runs a Dagster job, with settings for the training of `finetune`."""
    monkeypatch.setenv("NEXTSCALE_HOME", home)
    monkeypatch.setenv("NEXTSCALE_RECIPE", f"{home}/recipes/current.yaml")

    def launch(job="train_finetune", **config):
        found = build_definitions(project_from_environment).resolve_job_def(job)
        with resume(home).open_instance() as instance:
            given = {"ops": {"training__finetune": {"config": config}}} if config else None
            found.execute_in_process(given, instance)

    return launch


def read_state(home):
    """Return the stored recipe, the current model, and each output's state with its reason."""
    workspace = resume(home)
    states = [(one.asset, one.state, one.why, one.earlier) for one in workspace.statuses()]
    with workspace.open_instance() as instance:  # The web UI asks Dagster, and `status` reads its files.
        assert states == [
            (one.asset, one.state, one.why, one.earlier) for one in statuses(workspace.project(), instance)
        ]
    return (
        Path(home, "recipes/current.yaml").read_bytes(),
        nextscale.Project(home=home).current_model(),
        states,
    )


def list_outputs(home):
    return {path: path.stat().st_mtime_ns for path in Path(home).rglob("manifest.parquet")}


def test_a_trial_from_any_surface_changes_nothing_even_while_it_runs(
    home, click, in_process, launchpad, monkeypatch
):
    nextscale.Project(home=home).adopt("first", keep_settings=True)
    begin(home, None, [*EVALUATED, "stages.later.steps=1"])
    before = read_state(home)
    assert {state for _, state, _, _ in before[2]} == {"fresh", "stale", "missing"}

    # Each surface evaluates after it has trained, so some step starts after the trial's model was recorded.
    during, materialize = [], steps._materialize
    monkeypatch.setattr(
        steps, "_materialize", lambda *given: during.append(read_state(home)) or materialize(*given)
    )
    surfaces = {
        "form": lambda: click("/training/launch", {"stage": "finetune", "steps": "1", "name": "form"}),
        "launchpad": lambda: launchpad(steps=2, mixture={"t2i": 3.0}, name="launchpad", note="<b>two</b>"),
        "command": lambda: in_process(
            "run",
            "--experiment",
            f"--set={S}learning_rate=0",
            "--name=command",
            "--select=evaluation/finetune/*",
        ),
        "python": lambda: nextscale.Project(None, home, [S + "learning_rate=1e-5"]).build(
            "evaluation/finetune/*", name="python", experiment=True
        ),
    }
    for name, launch in surfaces.items():
        during.clear()
        launch()
        assert is_experiment(find_stored(name, home, None))
        assert len(during) >= 2
        assert [*during, read_state(home)] == [before] * (len(during) + 1), name
    assert find_stored("launchpad", home, None).label.note == "<b>two</b>"
    listed = [line.split() for line in in_process("models", f"--home={home}").stdout.splitlines()]
    assert {words[1] for words in listed if {"trial", "trial,"} & set(words)} == set(surfaces)

    launchpad(steps=2, mixture={"t2i": 3.0}, adopt=True)
    assert resume(home).recipe.stages["finetune"].steps == 2
    assert read_state(home)[0] != before[0]


def test_dagster_builds_nothing_for_an_asset_that_only_it_calls_unsynced(home, launchpad):
    def read_dagster():
        with resume(home).open_instance() as instance:
            update_staleness_checks(resume(home).project(), instance)
            key = dg.AssetCheckKey(TRAINING, UP_TO_DATE)
            check = instance.event_log_storage.get_latest_asset_check_execution_by_key([key])[key]
            tags = instance.get_latest_materialization_event(TRAINING).asset_materialization.tags
        return tags["dagster/code_version"], check.evaluation

    own, _ = read_dagster()
    launchpad(steps=1)
    tried, check = read_dagster()
    assert tried != own, "Dagster compares this version with the definition's"
    assert check.passed
    assert "is a trial's" in check.description
    outputs = list_outputs(home)
    launchpad()
    launchpad("train_later")
    assert list_outputs(home) == outputs
    version, check = read_dagster()
    assert version == own
    assert "trial" not in check.description


def test_an_adopted_trial_becomes_stale_like_any_other_model(home, launchpad):
    launchpad(steps=1, name="tried")
    nextscale.Project(home=home).adopt("tried")
    begin(home, None, [S + "steps=7"])
    (status,) = (one for one in resume(home).statuses() if one.asset == "training/finetune")
    assert (status.state, status.earlier) == ("stale", find_stored("tried", home, None).place.folder)


def test_adopting_an_older_model_keeps_the_nightly_time(home, launchpad):
    launchpad(steps=1, name="tried")
    begin(home, None, ["nightly.timezone=Asia/Tokyo"])
    assert nextscale.Project(home=home).adopt("tried") == {S + "steps": 1}
    assert resume(home).recipe.nightly.timezone == "Asia/Tokyo"


def test_a_launchpad_that_remembers_its_name_is_refused_before_it_trains(home, launchpad):
    before, outputs = read_state(home), list_outputs(home)
    with pytest.raises(dg.Failure, match="'first' is already the name of"):
        launchpad(learning_rate=0.1, name="first")
    assert (read_state(home), list_outputs(home)) == (before, outputs)


def test_deleting_a_trials_run_changes_no_state(home, launchpad):
    before = read_state(home)
    launchpad(learning_rate=0.0)
    launchpad(learning_rate=1e-5)
    with resume(home).open_instance() as instance:
        instance.delete_run(instance.get_runs(limit=1)[0].run_id)
    assert read_state(home) == before


def test_a_trial_can_skip_its_evaluation(home, click):
    begin(home, None, EVALUATED)
    form = {"stage": "finetune", "steps": "1"}
    with visit(home) as visitor:
        whole = visitor.read("/training/plan", **form)
        quick = visitor.read("/training/plan", **form, skip_evaluation="on")
        assert visitor.read("/training/plan/time", **form) == " in about 1 min"
    assert "evaluation/finetune/fixed_prompts" in whole
    assert "evaluation/" not in quick
    assert "estimating the time" in quick
    assert click("/training/launch", form | {"skip_evaluation": "on"}) == [0]
    assert not Path(home, "evals/finetune").exists()
    assert click("/training/launch", form) == [0]
    assert Path(home, "evals/finetune").exists()


def test_a_quick_trial_is_compared_after_six_clicks(home, browser, serve_pages):
    def press(selector):
        script = "const found = document.querySelector(arguments[0]); found?.click(); return Boolean(found)"
        wait_on_page(browser, lambda: browser.execute_script(script, selector), selector)

    name = "<i>quick<i>"
    browser.get(serve_pages(home))
    press("#top a[href='/training']")
    sees(browser, ["This training exists already"])
    steps_field = browser.find_element("name", "steps")  # This field and the name take a click each.
    steps_field.send_keys(Keys.CONTROL, "a", Keys.NULL, "1")
    browser.find_element("name", "name").send_keys(name, "\t", "one step")
    press("#skip-evaluation")
    sees(browser, ["Builds training/later in about 1 min", "This is a trial"])
    click_button(browser, "Launch")
    sees(browser, [f"{name} ", "one step"])
    press("[data-model^='later/'] [id^=compare-]")
    sees(browser, ["Compare", "last", name, "stages.later.steps"])
    assert nextscale.Project(home=home).current_model() == "last"


def test_the_preview_names_the_model_that_has_the_settings_already(home):
    with visit(home) as visitor:
        form = {"stage": "finetune", "name": "again", "note": "new"}
        assert "<bdi>first</bdi></a>. That model keeps its own name," in visitor.read(
            "/training/plan", **form
        )
        for change in ({"steps": 1}, {"start_from": "last"}):
            assert "the settings of" not in visitor.read("/training/plan", **form, **change)


def test_the_baseline_of_ticked_models_is_the_current_or_else_the_oldest(home, click):
    assert click("/training/launch", {"stage": "finetune", "steps": "1", "name": "trial"}) == [0]
    names = {one: find_stored(one, home, None).name for one in ("first", "last", "trial")}
    with visit(home) as visitor:
        (action,) = re.findall('<form action="(.*?)" id="compare"', visitor.read("/training"))
        for ticked in (["trial", "first"], ["first", "last"]):
            url = visitor.get(action, params={"model": [names[one] for one in ticked]}).url
            assert url.params.get_list("model") == [names[one] for one in reversed(ticked)]


@pytest.mark.parametrize(("checkpoint_every", "resumes"), [(30, False), (1, True)])
def test_a_diverged_trial_has_failed_and_gets_advice_that_the_form_can_take(
    home, in_process, checkpoint_every, resumes
):
    settings = [
        f"--set={S}{one}" for one in ("learning_rate=1e8", "steps=30", f"checkpoint_every={checkpoint_every}")
    ]
    done = in_process("run", "--experiment", "--name=wild", "--select=training/finetune", *settings)
    assert "Launch it again with a lower learning rate" in done.stderr.splitlines()[-1]
    with visit(home) as visitor:
        table = visitor.read("/training/all", words="failed")
        assert ("<bdi>wild</bdi>" in table, ">Resume<" in table) == (True, resumes)
        panel = visitor.read("/training/activity", run=find_named_run(home, "wild"))
    assert ("badge failed" in panel, "Will resume" in panel) == (True, False)


def test_a_typed_name_outlasts_the_choice_of_another_stage(home, browser, serve_pages):
    browser.get(f"{serve_pages(home)}/training")
    browser.find_element("name", "name").send_keys("mine", "\t", "a & b")
    click_button(browser, "finetune", "[aria-label='Stage to launch'] a")
    is_loaded = "return location.search.includes('finetune') && document.readyState === 'complete'"
    wait_on_page(browser, lambda: browser.execute_script(is_loaded), "the other stage's form")
    values = [browser.find_element("name", one).get_property("value") for one in ("stage", "name", "note")]
    assert values == ["finetune", "mine", "a & b"]


def test_a_failed_check_is_named_wherever_the_model_is_offered(home, in_process, monkeypatch):
    def check(output, *_):
        return Verdict(output.settings.stage.steps != 2, "the loss has risen")

    monkeypatch.setattr(training, "_check_no_rise", check)
    assert in_process(
        "run", "--experiment", "--name=bad", "--select=training/finetune", f"--set={S}steps=2"
    ).returncode
    with visit(home) as visitor:
        for name, has_failed in (("bad", True), ("first", False)):
            pages = [visitor.read("/training/all", words=name), visitor.read("/training/model", name=name)]
            pages += [visitor.read(f"/training/{action}", model=name) for action in ("current", "adopt")]
            assert ["coarse_loss" in page for page in pages] == [has_failed] * 4
    assert in_process("models").stdout.count("coarse_loss") == 1
    assert "coarse_loss" in in_process("adopt", "bad", "--dry-run").stderr


def test_a_continuation_takes_the_choices_of_the_launch_form(home, click):
    before = read_state(home)[:2]
    form = {"model": "last", "steps": 1, "name": "longer", "note": "one more", "skip_evaluation": "on"}
    assert click("/training/continue", form | {"adopt": "false"}) == [0]
    model = find_stored("longer", home, None)
    assert (model.length, model.label.note, read_state(home)[:2]) == (3, "one more", before)


def test_the_preview_of_another_start_names_the_packs_that_its_run_builds(home, click):
    form, before = {"stage": "finetune", "start_from": "first", "steps": "1"}, list_outputs(home)
    with visit(home) as visitor:
        assert "Builds packs/finetune, training/finetune<" in visitor.read("/training/plan", **form)
        refusal = visitor.get("/training/plan", params={"stage": "finetune", "mixture.t2i": "0"})
        assert (refusal.is_success, ".yaml" in refusal.text, "--set" in refusal.text) == (False, False, False)
    assert click("/training/launch", form) == [0]
    built = {path.relative_to(home).parts[0] for path in list_outputs(home).keys() - before.keys()}
    assert built == {"packs", "checkpoints"}


def test_the_samples_of_a_model_start_with_those_of_the_stage_before(home, monkeypatch):
    monkeypatch.setattr(watching, "sampled_steps", lambda _: [1])
    monkeypatch.setattr(watching, "samples_at", lambda *_: {"a ring": "ring.png"})
    first, last = (run_of(find_stored(name, home, None).place.folder) for name in ("first", "last"))
    with visit(home) as visitor:
        found = visitor.get("/training/samples", params={"run": last, "position": 0}).json()
    assert found["labels"] == ["finetune step 1", "step 1"]
    assert first[-16:] in found["images"][0][1]


def test_an_earlier_model_shows_no_correction_that_it_never_read(home):
    project = nextscale.Project(home=home)
    row = project.catalogue("t2i/captioned").to_pylist()[0]
    text = {f"{row['sample_id']:016x}": Target(name=row["source"], texts={0: "a new caption"})}
    MatchedCorrections.of(resume(home)).add("t2i", [("text", text)])
    project.apply_corrections()
    with visit(home) as visitor:
        for model, is_marked in (("first", False), ("", True)):
            for page in ("data", "viewer"):
                shown = visitor.read(f"/{page}/t2i/captioned", source=row["source"], model=model)
                assert ("corrected: new text" in shown) == is_marked


def test_pinning_keeps_a_typed_name_and_note(home, browser, serve_pages):
    browser.get(f"{serve_pages(home)}/training/model?name=first")
    browser.find_element("id", "name").send_keys("-one", Keys.ENTER)
    sees(browser, ["first-one"])
    assert not find_stored("first-one", home, None).label.pinned
    browser.find_element("id", "note").send_keys("typed")
    click_button(browser, "Pin")
    sees(browser, ["Unpin"])
    assert find_stored("first-one", home, None).label.note == "typed"


def test_the_launchpad_lists_the_hyperparameters_and_they_change_nothing_until_edited(home, launchpad):
    workspace, before = resume(home), list_outputs(home)
    asset = next(one for one in job_assets(workspace.recipe) if one.key == "training/finetune")
    defaults = at_launch.form(asset, workspace.recipe, hyperparameters=True).default_value
    assert None not in [defaults[key] for key in ("learning_rate", "steps", "name", "note")]
    launchpad(**defaults)
    assert list_outputs(home) == before
