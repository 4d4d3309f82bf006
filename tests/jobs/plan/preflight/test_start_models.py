"""The models that a recipe's trainings start from are checked before anything trains."""

from __future__ import annotations

import shutil
import warnings
from dataclasses import replace
from pathlib import Path

import pytest
from tests.jobs.train.test_train_base import other_text as other_text
from tests.jobs.train.test_train_base import tokenizers as tokenizers
from tests.shipped_recipes import ALL_FAMILIES

from nextscale.infra.errors import UserError
from nextscale.infra.notices import Notice
from nextscale.jobs.common.models.load import load_transformer
from nextscale.jobs.plan.preflight.start_models import check_starts
from nextscale.jobs.recipe.includes import list_shipped_files
from nextscale.model.exports.folders import find_weights
from nextscale.pipelines.workspace.recipes.reading import read_recipe

RECIPES = Path(__file__).parents[4] / "pipelines/recipes"
BUILTIN = find_weights("builtin/")


def checked(recipe, *overrides):
    """The warnings about a recipe."""
    read = read_recipe(str(list_shipped_files().get(recipe, recipe)), list(overrides))
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always", Notice)
        check_starts(read)
    return [str(one.message) for one in caught if one.category is Notice]


@pytest.mark.parametrize(
    "recipe", ["demo", "scenes", "scenes-more", "scenes-stories", "scenes-refine", "scenes-v2"]
)
def test_shipped_recipes_pass_without_a_warning(recipe):
    assert checked(recipe) == []


@pytest.mark.integration
def test_misfits_are_found_before_anything_trains(tokenizers, other_text, tmp_path):
    def variant(name, **changes):
        folder = shutil.copytree(BUILTIN / "transformer", tmp_path / name)
        replace(load_transformer("builtin/transformer").config, **changes).save(folder)
        return folder

    cut = variant("cut") / "model.safetensors"
    cut.write_bytes(cut.read_bytes()[:1000])
    start = "stages.alignment.start_from"
    refused = {
        f"{start}={tmp_path}/nothing": rf"^{start}: .*nothing: no such folder",
        f"{start}=builtin/joint": rf"^{start}: builtin/joint is no transformer",
        f"{start}={cut.parent}": "model.safetensors is incomplete",
        f"tokenizer.pretrained={tokenizers['shuffled']}": "Set tokenizer.pretrained to builtin$",
        f"tokenizer.joint.start_from={tokenizers['shuffled']}": "a different image tokenizer",
        "tokenizer.preset=photo": "a different image tokenizer",
        f"model.text_tokenizer={other_text}": "a different text tokenizer",
        f"{start}={variant('residual', input_features='residual')}": r"^model.input_features: .*to residual$",
        f"{start}={variant('rl', prefix_scales=2, prefix_rank=2)}": "^reinforcement: .* has already had",
    }
    for override, message in refused.items():
        with pytest.raises(UserError, match=message):
            checked(ALL_FAMILIES, override)


def test_defaults_that_differ_from_the_model_are_warned_of():
    more = "stages.more={level: demo, steps: 1, learning_rate: 1e-4, packing: {max_tokens: 320}}"
    found = checked("scenes-more", more, "model.input_features=residual", "tokenizer.joint.start_from=null")
    settings = [warning.partition(":")[0] for warning in found]
    assert settings == ["model.input_features", "stages.edits.start_from", "stages.more.dialogue"]
