"""A fit leaves out the trainings that gain nothing, and a single setting adds each of them again."""

import pytest

from nextscale.assets.graph import job_assets
from nextscale.pipelines.workspace.recipes.fit import draft_with_fit
from nextscale.pipelines.workspace.recipes.optional_trainings import find_optional_trainings


@pytest.fixture
def home(tmp_path):
    return str(tmp_path / "home")


@pytest.fixture
def begin(tmp_path, home):
    """Store a shipped recipe in the home, fitted to a machine, and return the recipe."""

    def begin(recipe, *settings, family="t2i", has_gpu=False):
        source = f"sources.{family}.uri={tmp_path}"
        workspace = draft_with_fit(home, recipe, [source, *settings], has_gpu=has_gpu, gpus=int(has_gpu))
        workspace.keep_recipe()
        return workspace.recipe

    return begin


@pytest.mark.parametrize(
    ("name", "last", "steps"), [("unified", "pretrain_large", 10), ("nextflow", "sft", 4)]
)
def test_a_cpu_runs_no_grpo_until_the_suggested_setting_adds_it(begin, home, name, last, steps):
    before = begin(name)
    keys = {asset.key for asset in job_assets(before)}
    assert f"evaluation/{last}/fixed_prompts" in keys
    assert not [key for key in keys if "rl" in key.split("/")]
    assert "siglip" not in before.model_dump_json()

    setting = find_optional_trainings(home)["GRPO"]
    assert setting == f"reinforcement.steps={steps}"
    added = draft_with_fit(home, None, [setting])
    after = added.recipe
    # The recipe's file has 2,000 captions, so these come from the rule for a CPU.
    assert (after.reinforcement.steps, after.reinforcement.prompts.captions) == (steps, 16)
    assert after.evaluation.stages == ["rl"]
    assert after.model_copy(update={"reinforcement": None, "evaluation": before.evaluation}) == before
    added.keep_recipe()
    assert find_optional_trainings(home) == {}
    assert draft_with_fit(home, None, unset=["reinforcement"]).recipe == before


@pytest.mark.parametrize("setting", ["reinforcement.steps=3", "reinforcement.kl_weight=0.5"])
def test_a_setting_of_grpo_in_the_first_command_keeps_grpo(begin, setting):
    recipe = begin("unified", setting)
    assert recipe.reinforcement.compare.samples == 16
    assert recipe.evaluation.stages == ["rl"]


def test_a_gpu_runs_grpo(begin, home):
    assert begin("unified", has_gpu=True).reinforcement.steps == 36
    assert find_optional_trainings(home) == {}


@pytest.mark.parametrize(
    ("name", "settings", "family"),
    [("unified", ["reinforcement=null"], "t2i"), ("unified", [], "edit"), ("photos", [], "t2i")],
    ids=["switched off by the user", "no captions for its prompts", "no settings"],
)
def test_nothing_is_suggested_if_grpo_is_unwanted_or_cannot_run(begin, home, name, settings, family):
    assert begin(name, *settings, family=family).reinforcement is None
    assert find_optional_trainings(home) == {}


def test_the_demo_trains_from_random_weights_and_each_suggested_setting_adds_one_training(home):
    workspace = draft_with_fit(home, "demo")
    workspace.keep_recipe()
    recipe = workspace.recipe
    assert (recipe.trainings, workspace.fit_note) == (["pretrain_256", "sft"], "")
    model, main = recipe.model, recipe.stages["pretrain_256"]
    assert (model.pretrained, main.start_from, model.input_features) == (None, None, "residual")
    assert not any((model.extra_inputs, model.separate_heads, model.passes))
    added = {
        name: draft_with_fit(home, None, [setting]).recipe.trainings
        for name, setting in find_optional_trainings(home).items()
    }
    assert added == {
        "alignment": ["alignment", "pretrain_256", "sft"],
        "continued": ["pretrain_256", "continued", "sft"],
        "GRPO": ["pretrain_256", "sft", "rl"],
    }
