"""Every stage that can generate images gets settings for samples, at its own level."""

import pytest
from small_project import small_recipe

from nextscale.assets.execution.before_training import with_previews
from nextscale.assets.execution.build import spec_of
from nextscale.assets.graph import job_assets
from nextscale.assets.home.locate import Locator, Place
from nextscale.assets.home.project import Project


@pytest.fixture
def find_previews(tmp_path):
    def find_previews(stage, *overrides, captioned=("captioned",)):
        project = Project(recipe := small_recipe(*overrides), str(tmp_path))
        asset = next(one for one in job_assets(recipe) if one.key == f"training/{stage}")
        spec = spec_of(Place(asset, None, str(tmp_path), "f", {}), project)
        return with_previews(spec, Locator(project, {}), list(captioned)).settings.previews

    return find_previews


def test_only_an_evaluated_stage_samples_at_checkpoints(find_previews):
    early, last = (find_previews(stage, "evaluation.stages=[sft]") for stage in ("alignment", "sft"))
    assert (early.at_checkpoints, last.at_checkpoints) == (False, True)
    assert early.level.pixels < last.level.pixels
    assert early.evaluation.prompts == "scenes"


def test_a_recipe_that_evaluates_nothing_samples_its_captions(find_previews):
    assert find_previews("sft", "evaluation.stages=[]").evaluation.prompts == "captions"
    assert find_previews("sft", "evaluation.stages=[]", captioned=()) is None


@pytest.mark.parametrize("setting", ["evaluation.prompts=[]", "stages.alignment.mixture={understanding: 1}"])
def test_a_stage_without_prompts_or_images_to_learn_has_no_samples(find_previews, setting):
    assert find_previews("alignment", setting) is None
