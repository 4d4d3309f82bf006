"""Commands before there is anything of one's own: a plan without images, a shipped model in any home."""

import json

import pytest
from tests.unfitted import draft
from typer.testing import CliRunner

import nextscale
from nextscale.infra.errors import UserError
from nextscale.jobs.plan.estimate.sources import survey
from nextscale.pipelines.cli import plan as planning
from nextscale.pipelines.cli.main import app
from nextscale.pipelines.workspace.models.resolve import find_model


@pytest.fixture(autouse=True)
def empty_folder(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)


def command(*arguments):
    return CliRunner().invoke(app, [*arguments, "--home", "home"], catch_exceptions=False)


def test_assumed_images_reach_the_estimate():
    workspace, [warning] = planning._draft_workspace("home", "one-gpu", [], None)
    assert f"{survey(workspace.recipe, 't2i').count:,.0f} images" in warning


@pytest.mark.chaos
def test_a_plan_without_images_says_how_many_it_assumes():
    found = json.loads(command("plan", "--recipe", "one-gpu", "--json").stdout)
    assert found["assets"][0]["records"] == planning.ASSUMED_IMAGES
    assert f"no ./pictures, so this is an estimate for {planning.ASSUMED_IMAGES:,}" in found["warnings"][-1]


@pytest.mark.parametrize("name", ["folder", "finetune", "one-node", "photos"])
def test_only_the_missing_folder_of_a_shipped_recipe_is_assumed(name, tmp_path):
    def missing(*overrides):
        return planning._missing_example_folder(name, draft("home", name, list(overrides)).recipe)

    assert missing("sources.t2i.uri=./typo") is missing("expected.t2i.count=5") is None
    (tmp_path / missing()).mkdir()
    assert missing() is None


def test_subjects_among_the_expected_images_need_no_folder():
    recipe = draft("home", "folder", ["expected.t2i.count=5", "sources.subject=t2i"]).recipe
    assert survey(recipe, "subject").count == 5


@pytest.mark.integration
def test_a_shipped_model_is_found_in_any_home(tmp_path):
    command("generate", "a frog", "--model", "emoji", "--n", "1", "-o", "frog.png")
    assert (tmp_path / "frog.png").exists()
    command("export", "--model", "emoji", "-o", "copy")
    assert nextscale.load("./copy", home="home")
    assert find_model("emoji", "home").trained == find_model("emoji").trained
    assert not (tmp_path / "home").exists()


@pytest.mark.parametrize(
    ("model", "given", "blamed"),
    [("emoji", {"stage": "sft"}, "--stage"), ("emoji", {"step": 1}, "--step"), ("sft/abcdef", {}, "--home")],
)
def test_what_only_a_homes_model_has_is_still_refused(model, given, blamed):
    with pytest.raises(UserError, match=f"^{blamed}: "):
        nextscale.load(model, home="home", **given)
