"""The shipped recipes load, and their settings fit the models that they name."""

from __future__ import annotations

from pathlib import Path

import pytest
from tests.published import SD_VAE
from tests.shipped_recipes import UNIFIED, list_required_settings
from tests.unfitted import draft

from nextscale.jobs.plan.estimate.network_sizes import tokenizer_shapes
from nextscale.jobs.recipe.includes import list_shipped_files
from nextscale.model.scales import level_schedules
from nextscale.model.text import load_text_tokenizer
from nextscale.model.transformer.config import TransformerConfig
from nextscale.pipelines.cli.run import FROM_SCRATCH
from nextscale.pipelines.workspace.recipes.drafting import shipped_recipes
from nextscale.pipelines.workspace.recipes.reading import read_recipe

RECIPES = list(shipped_recipes())
WITH_AUTOENCODER = ("photos", "nextflow", *UNIFIED)


def test_from_scratch_the_demo_needs_no_trained_model(tmp_path: Path) -> None:
    whole, scratch = (draft(str(tmp_path), "demo", changes).recipe for changes in ([], FROM_SCRATCH))
    assert (whole.tokenizer.pretrained, whole.model.pretrained) == ("builtin", None)
    assert scratch.tokenizer.pretrained is None
    assert "start_from" not in scratch.model_dump_json(exclude_none=True)


def test_what_ships() -> None:
    assert {"demo", "folder", "paper-7b"} <= set(RECIPES)


@pytest.mark.parametrize("name", [name for name in RECIPES if name not in WITH_AUTOENCODER])
def test_a_shipped_recipe_loads_and_fits_together(name: str, tmp_path: Path) -> None:
    check_recipe_fits_together(name, tmp_path)


@pytest.mark.parametrize("name", WITH_AUTOENCODER)
def test_a_recipe_loads_and_fits_its_published_autoencoder(published, name: str, tmp_path: Path) -> None:
    published(SD_VAE)
    check_recipe_fits_together(name, tmp_path)


def check_recipe_fits_together(name: str, tmp_path: Path) -> None:
    recipe = read_recipe(str(list_shipped_files()[name]), list_required_settings(name))
    assert recipe.name == ("unified" if name in UNIFIED else name)
    if name in ("scenes-crowded", "scenes-moves"):  # they continue exports, with the shapes of `builtin`
        recipe = draft(str(tmp_path), name, ["tokenizer.pretrained=builtin"]).recipe
    tokenizer = tokenizer_shapes(recipe)
    if recipe.model.preset:  # published models have sizes and a text tokenizer of their own
        # That of `emoji` is written with its data.
        text = load_text_tokenizer("builtin" if name == "emoji" else recipe.model.text_tokenizer)
        TransformerConfig.preset(
            recipe.model.preset,
            text_vocabulary=text.size,
            codebook_size=tokenizer.codebook_size,
            codebook_width=tokenizer.codebook_width,
            end_id=text.end_id,
        )
    assert {recipe.levels[name].cell for name in recipe.tokenizer_levels} == {tokenizer.stride}
    assert recipe.tokens.self_correction.top_k <= tokenizer.codebook_size
    for stage in recipe.stages.values():
        level = recipe.levels[stage.level]
        longest = max(
            s.tokens for s in level_schedules(level.schedule, level.scales, level.cell, level.margin)
        )
        # Room for a long caption and for several pictures in a pack.
        assert stage.packing.max_tokens > 2 * longest
        # A stage that is measured in tokens takes the fewest steps if every pack is full.
        steps = stage.steps or (stage.tokens or 0) / (stage.packs_per_step * stage.packing.max_tokens)
        assert stage.epochs or (stage.warmup_steps or 0) <= (
            stage.readings.min_steps if stage.readings else steps - 1
        )
