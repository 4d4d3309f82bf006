"""All four interfaces build one kind of request, which is checked by one code, and repeated on resuming."""

import html
import json
import shutil
from pathlib import Path

import dagster as dg
import pytest
from tests.pipelines.cli.conftest import in_process as in_process
from tests.pipelines.cli.test_cli_training_life import S
from tests.pipelines.pages.test_pages import visit
from tests.pipelines.pages.test_sweeps import click as click
from tests.pipelines.pages.test_sweeps import trained as trained
from tests.pipelines.pages.test_trials import EVALUATED, list_outputs, read_state
from tests.pipelines.pages.test_trials import home as home
from tests.pipelines.pages.test_trials import launchpad as launchpad
from tests.unfitted import begin

import nextscale
from nextscale.infra.errors import StoppedError, UserError
from nextscale.jobs.common.training.launching.stopping import ask_to_stop
from nextscale.jobs.common.training.reporting.display import Display
from nextscale.pipelines.pages.training.launch_queue import LaunchQueue
from nextscale.pipelines.pages.training.queue_entry import prepare_command
from nextscale.pipelines.workspace.home import resume
from nextscale.pipelines.workspace.models.experiments import is_experiment
from nextscale.pipelines.workspace.models.resolve import find_stored, stored_models

pytestmark = pytest.mark.usefixtures("ray_session")


@pytest.fixture
def interfaces(home, in_process, launchpad, monkeypatch):
    """Four functions that each launch a trial of `finetune`, and return their refusal, or else None."""
    monkeypatch.setattr(LaunchQueue, "advance", lambda _: None)

    def list_overrides(given):
        return [f"{S}{key}={json.dumps(value)}" for key, value in given.items()]

    def read_error(done):
        return done.stderr.splitlines()[-1].removeprefix("error: ") if done.returncode else None

    def command(given, label):
        options = [
            *(f"--set={one}" for one in list_overrides(given)),
            *(f"--{k}={v}" for k, v in label.items()),
        ]
        return read_error(
            in_process("run", f"--home={home}", "--experiment", "--select=training/finetune", *options)
        )

    def python(given, label):
        try:
            nextscale.Project(None, home, list_overrides(given)).build(
                "training/finetune", experiment=True, **label
            )
        except UserError as error:
            return str(error)
        return None

    def web_ui(given, label):
        shares = {f"mixture.{family}": share for family, share in given.get("mixture", {}).items()}
        form = {"stage": "finetune", **given, **shares, **label, "mixture": ""}
        with visit(home) as visitor:
            answer = visitor.post("/training/launch", data=form, headers={"HX-Request": "true"})
            if answer.is_error:
                return html.unescape(answer.text).partition(">")[2].rpartition("<")[0]
            (entry,) = visitor.site.commands.queue.read()
            visitor.site.commands.queue.cancel(entry.id)
        return read_error(in_process(*prepare_command(home, entry), f"--home={home}"))

    def dagster(given, label):
        try:
            launchpad(**given, **label)
        except dg.Failure as failure:
            return failure.description
        return None

    return command, python, web_ui, dagster


@pytest.mark.parametrize(
    ("settings", "given", "label", "words"),
    [
        ([], {}, {"name": "last"}, "'last' is already the name of later/"),
        ([], {}, {"name": "a@b"}, "has an @ or a comma"),
        ([], {}, {"note": "x" * 2001}, "has 2,001 characters"),
        ([], {"mixture": {"t2i": 0.0}}, {}, "mixture"),
        (["device=cuda"], {}, {}, "GPU"),
    ],
)
def test_a_faulty_request_gets_the_same_refusal_everywhere(
    home, interfaces, monkeypatch, settings, given, label, words
):
    monkeypatch.setenv("CUDA_VISIBLE_DEVICES", "")
    begin(home, None, settings)
    before = read_state(home), list_outputs(home)
    refusals = [launch({"learning_rate": 1e-5, **given}, label) for launch in interfaces]
    # The form names its field in place of the recipe's line.
    refusals = [one.rpartition("stages.finetune: ")[2] for one in refusals]
    assert refusals == [refusals[0]] * 4
    assert words in refusals[0]
    assert (read_state(home), list_outputs(home)) == before


def test_a_sound_request_gives_the_same_model_everywhere_and_may_be_repeated(home, interfaces):
    assert [launch({"steps": 1}, {"name": "short"}) for launch in interfaces] == [None] * 4
    assert [one.title for one in stored_models(resume(home))] == ["first", "last", "short"]


@pytest.fixture
def stop_once(monkeypatch):
    """Make the next training stop with a checkpoint soon after its first step."""
    tell, stopped = Display.tell, []

    def tell_and_stop(display, step, *arguments):
        tell(display, step, *arguments)
        if step and not stopped:
            stopped.append(ask_to_stop(display._output))

    monkeypatch.setattr(Display, "tell", tell_and_stop)


@pytest.mark.parametrize("resumes_in", ["terminal", "web UI"])
@pytest.mark.parametrize("adopts", [False, True])
def test_a_resumed_training_keeps_every_choice(home, click, in_process, stop_once, resumes_in, adopts):
    before = begin(home, None, EVALUATED).recipe
    project = nextscale.Project(None, home, [S + "steps=8"])
    with pytest.raises(StoppedError):
        project.build("training/later", name="mine", note="long", experiment=True, adopt=adopts)
    stopped = stored_models(resume(home))[-1]
    assert (stopped.stage, stopped.place.manifest, resume(home).recipe) == ("finetune", None, before)
    with visit(home) as visitor:
        assert stopped.name in visitor.read("/training/all", words="stopped")

    if resumes_in == "terminal":
        assert in_process("continue", f"--model={stopped.name}", f"--home={home}").returncode == 0
    else:
        assert click("/training/continue", {"model": stopped.name}) == [0]
    model = find_stored("mine", home, None)
    assert (model.stage, model.label.note, is_experiment(model)) == ("later", "long", not adopts)
    assert model.trainings()[0].name == stopped.name
    assert nextscale.Project(home=home).current_model() == ("mine" if adopts else "last")
    assert resume(home).recipe.stages["finetune"].steps == (8 if adopts else 3)
    assert not Path(home, "evals/finetune").exists()


@pytest.mark.parametrize("is_recorded", [True, False])
def test_only_the_stored_request_keeps_a_resumed_launch_from_evaluating(home, click, stop_once, is_recorded):
    begin(home, None, EVALUATED)
    with pytest.raises(StoppedError):
        nextscale.Project(None, home, [S + "steps=8"]).build(
            "training/finetune", name="quick", experiment=True
        )
    nextscale.Project(home=home).label("quick", name="renamed")
    if not is_recorded:
        shutil.rmtree(Path(home, "recipes/requests"))
    assert click("/training/continue", {"model": "renamed"}) == [0]
    assert find_stored("renamed", home, None).place.manifest
    assert Path(home, "evals/finetune").exists() != is_recorded


def test_a_recipe_whose_base_model_was_deleted_is_refused_everywhere(home, interfaces):
    begin(home, None, [S + "start_from=last"])
    shutil.rmtree(find_stored("last", home, None).place.folder)
    refusals = [launch({"steps": 1}, {}) for launch in interfaces]
    assert refusals == [refusals[0]] * 4
    assert "start_from" in refusals[0]
