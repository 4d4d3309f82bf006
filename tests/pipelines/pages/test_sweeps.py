"""An experiment leaves the project's recipe and its current model alone, until the user adopts it."""

import json
import re
import shutil
import threading

import pytest
from tests.pipelines.cli.conftest import in_process  # noqa: F401
from tests.pipelines.cli.test_cli_training_life import COLOURS, SMALL, S, ring
from tests.pipelines.pages.test_pages import visit
from tests.waiting import JOB_DEADLINE_SECONDS, wait_until

import nextscale
from nextscale.infra.errors import StoppedError, UserError
from nextscale.jobs.common.training.launching.stopping import ask_to_stop
from nextscale.jobs.common.training.reporting.progress import read_standing, running_trainings
from nextscale.pipelines.pages.training.launch_queue import LaunchQueue
from nextscale.pipelines.pages.training.queue_entry import prepare_command
from nextscale.pipelines.workspace.home import resume
from nextscale.pipelines.workspace.models.resolve import find_stored, stored_models

pytestmark = pytest.mark.usefixtures("ray_session")

LATER = "stages.later={level: demo, steps: 2, workers: 1, learning_rate: 7e-4, packing: {max_tokens: 300}}"
SWEEP = {"stage": "finetune", "learning_rate": "1e-5, 0", "name": "rate"}


@pytest.fixture(scope="module")
def trained(ray_session, tmp_path_factory):
    """A home with two stages, whose models are `first` and `last`."""
    root = tmp_path_factory.mktemp("sweeps")
    (root / "rings").mkdir()
    for number, colour in enumerate(COLOURS):
        ring(number).save(root / f"rings/{number}.png")
        (root / f"rings/{number}.txt").write_text(f"a {colour} ring")
    own = [f"sources.t2i.uri={root}/rings", S + "packing.held_out=0.3", S + "learning_rate=3e-4", LATER]
    own += [S + "steps=3", "evaluation.stages=[]", "data_cards=false"]
    project = nextscale.Project("finetune", root / "home", [*SMALL, *own])
    project.build("training/finetune", name="first")
    project.build(name="last")
    return root / "home"


@pytest.fixture
def home(trained, tmp_path):
    return str(shutil.copytree(trained, tmp_path / "home", symlinks=True))


@pytest.fixture
def click(home, in_process, monkeypatch):  # noqa: F811
    """`click(path, form)` posts a form, runs the queued commands in this process, and returns their codes."""
    monkeypatch.setattr(LaunchQueue, "advance", lambda _: None)

    def post(path, form):
        with visit(home) as visitor:
            visitor.post(path, data=form).raise_for_status()
            queue, codes = visitor.site.commands.queue, []
            for request in queue.read():
                codes.append(in_process(*prepare_command(home, request)).returncode)
                queue.cancel(request.id)
        return codes

    return post


def read_current_everywhere(home, run):
    """The current model of `generate`, `models`, the table of trainings and the Generate page."""
    listed = [one["name"] for one in json.loads(run("models", "--json").stdout)["models"] if one["current"]]
    with visit(home) as visitor:
        rows = visitor.read("/training/all").split("<tr ")
        offered = re.search(r"<option.*?>\w+: (.*?)</option>", visitor.read("/draw"))[1]
    marked = [re.search("<bdi>(.*?)</bdi>", row)[1] for row in rows if "badge current" in row]
    return [find_stored(None, home, None).title, *listed, *marked, offered]


def list_states(home):
    return {one.state for one in nextscale.Project(home=home).status()}


def test_a_sweep_changes_nothing_until_a_result_is_adopted(home, click, in_process):  # noqa: F811
    before = resume(home).recipe
    assert click("/training/launch", SWEEP) == [0, 0]
    assert (resume(home).recipe, list_states(home)) == (before, {"fresh"})
    assert read_current_everywhere(home, in_process) == ["last"] * 4
    assert click("/training/continue", {"model": "rate-0", "steps": 1}) == [0]
    assert resume(home).recipe == before

    assert in_process("clean", "--stale", "--yes").returncode == 0
    assert [one.title for one in stored_models(resume(home))] == ["first", "last", "rate-1e-5"]

    assert click("/training/adopt", {"model": "rate-1e-5"}) == [0]
    assert read_current_everywhere(home, in_process) == ["rate-1e-5"] * 4
    (rate,) = nextscale.Project(home=home).recipe(S + "learning_rate")
    assert (rate["value"], rate["origin"]) == (1e-5, "adopted from rate-1e-5")
    stale = {one.asset for one in nextscale.Project(home=home).status() if one.state != "fresh"}
    assert stale == {"training/later"}

    assert nextscale.Project(home=home).adopt("last") == {S + "learning_rate": 3e-4}
    assert (resume(home).recipe, list_states(home)) == (before, {"fresh"})
    assert "has the home's settings already" in in_process("adopt", "first").stdout


def test_clean_keeps_the_only_run_of_a_sweep_that_did_not_diverge(home, click, in_process):  # noqa: F811
    assert click("/training/launch", SWEEP | {"learning_rate": "1e-5, 1e8"}) == [0, 1]
    for arguments, left in ((["--stale"], ["rate-1e-5"]), (["rate-1e-5"], [])):
        assert in_process("clean", *arguments, "--yes").returncode == 0
        assert [one.title for one in stored_models(resume(home))] == ["first", "last", *left]


def test_a_launch_to_adopt_becomes_the_recipe_only_if_it_succeeds(home, click):
    before, form = resume(home).recipe, {"stage": "finetune", "adopt": "on"}
    assert click("/training/launch", form | {"learning_rate": "1e8", "steps": "30"}) == [1]
    assert (resume(home).recipe, list_states(home)) == (before, {"fresh"})
    assert click("/training/launch", form | {"steps": "4", "name": "longer"}) == [0]
    assert resume(home).recipe.stages["finetune"].steps == 4
    assert nextscale.Project(home=home).current_model() == "longer"


def test_a_launch_ends_the_choice_of_a_model_only_if_it_trains(home, click):
    project, form = nextscale.Project(home=home), {"stage": "later"}
    assert click("/training/current", {"model": "first"}) == []
    with visit(home) as visitor:
        assert "the current model stays as it is" in visitor.read("/training/plan", **form)
    assert click("/training/launch", form) == [0]
    assert project.current_model() == "first"

    nextscale.Project(None, home, ["stages.later.steps=1"]).build("packs/later")
    with visit(home) as visitor:
        assert "its model becomes current" in visitor.read("/training/plan", **form)
    assert click("/training/launch", form | {"name": "shorter"}) == [0]
    assert nextscale.Project(home=home).current_model() == "shorter"


@pytest.mark.chaos
def test_an_experiment_on_other_data_leaves_the_project_fresh(home, in_process):  # noqa: F811
    refused = in_process("run", "--experiment", "--set=sources.t2i.uri=other")
    assert "cannot read sources.t2i from another place" in refused.stderr
    other = ["--set=sources.t2i.shard_records=2", "--set=sources.t2i.drop_shards=2"]
    done = in_process("run", "--experiment", *other, "--select=training/finetune")
    assert done.returncode == 0, done.stderr
    assert list_states(home) == {"fresh"}
    name = re.search(r"adopt it: .*nextscale adopt (finetune/\w+)", done.stdout)[1]
    assert f"current model: {name}" in in_process("adopt", name).stdout
    assert "current model: last" in in_process("adopt", "last").stdout
    assert list_states(home) == {"fresh"}


def test_a_launch_that_is_stopped_changes_nothing(home):
    before, stopped = resume(home).recipe, threading.Event()

    def stop():
        ask_to_stop(
            wait_until(
                lambda: [one for one in running_trainings(home) if read_standing(one).step],
                "the training",
                seconds=JOB_DEADLINE_SECONDS,
            )[0]
        )
        stopped.set()

    threading.Thread(target=stop, daemon=True).start()
    with pytest.raises(StoppedError):
        nextscale.Project(None, home, [S + "steps=100000"]).build("training/finetune", adopt=True)
    assert stopped.is_set()
    assert (resume(home).recipe, list_states(home)) == (before, {"fresh"})


def test_run_with_a_setting_still_changes_the_recipe_at_once(home):
    with pytest.raises(UserError, match="not finite"):
        nextscale.Project(None, home, [S + "learning_rate=1e8", S + "steps=30"]).build("training/finetune")
    assert resume(home).recipe.stages["finetune"].steps == 30


def test_the_winner_of_a_sweep_is_current_only_if_no_other_model_is_left(home, click, in_process):  # noqa: F811
    nextscale.Project(None, home, [S + "steps=5"]).build("packs/finetune")
    assert click("/training/launch", SWEEP) == [0, 0]
    assert read_current_everywhere(home, in_process) == ["last"] * 4
    assert in_process("clean", "first", "last", "--yes").returncode == 0
    assert read_current_everywhere(home, in_process) == ["rate-1e-5"] * 4


def test_an_experiment_needs_a_recipe_to_build_on(tmp_path):
    with pytest.raises(UserError, match="no recipe to experiment on"):
        nextscale.Project("demo", tmp_path).build(experiment=True)
