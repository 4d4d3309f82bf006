"""Assets of tokens: what decides what they are, and what only how fast they are made."""

from __future__ import annotations

import pytest
from small_project import small_recipe

from nextscale.assets.graph import job_assets
from nextscale.assets.job_asset import JobAsset
from nextscale.assets.tokenize.tokens import tokens_read
from nextscale.infra.errors import UserError
from nextscale.infra.job import Resources
from nextscale.jobs.recipe import Recipe


def asset(recipe: Recipe, key: str) -> JobAsset:
    return next(asset for asset in job_assets(recipe) if asset.key == key)


def name(recipe: Recipe, key: str) -> str:
    """What names the output at the first level."""
    found = asset(recipe, key)
    partition = f"drop|{found.levels[0]}" if found.levels else None
    return found.fingerprint(recipe, partition, {})


@pytest.mark.parametrize(
    ("change", "t2i_is_made_anew"),
    [
        ("tokens.workers=3", False),
        ("tokens.prefetch=0", False),
        ("tokens.gpus_per_worker=0.5", False),
        ("tokens.min_psnr=3", False),
        ("tokens.max_errored=0.5", False),
        ("tokens.device=cuda", True),
        ("tokens.self_correction.share=0.5", True),
        ("model.context_mode=shifted", True),
    ],
)
def test_only_what_decides_bytes_names_the_output(change: str, t2i_is_made_anew: bool) -> None:
    with_texts = "stages.pretrain_256.mixture.text=1"
    before, after = small_recipe(with_texts), small_recipe(with_texts, change)
    assert (name(before, "tokens/t2i") != name(after, "tokens/t2i")) is t2i_is_made_anew
    assert name(before, "tokens/text") == name(after, "tokens/text")


@pytest.mark.parametrize(
    ("change", "is_trained_anew"),
    [
        ("workers=1", False),
        ("threads=2", False),
        ("zero_stage=3", False),
        ("checkpoint_every=7", False),
        ("keep_every=7", False),
        ("gradient_checkpointing=true", False),
        ("packing.min_balance=0.5", False),
        ("steps=77", True),
        ("changes={3: {learning_rate: 1e-5}}", True),
        ("weight_decay=0.2", True),
    ],
)
def test_how_a_stage_is_run_does_not_name_its_output(change: str, is_trained_anew: bool) -> None:
    before, after = small_recipe(), small_recipe(f"stages.pretrain_256.{change}")
    key = "training/pretrain_256"
    assert (name(before, key) != name(after, key)) is is_trained_anew


@pytest.mark.parametrize(
    ("settings", "resources"),
    [
        ([], Resources()),
        (["tokens.workers=3"], Resources(workers=3)),
        (["tokens.device=cuda"], Resources(gpus=1.0)),
        (
            ["tokens.device=cuda", "tokens.gpus_per_worker=0.25", "tokens.workers=8"],
            Resources(workers=8, gpus=0.25),
        ),
        (["tokens.gpus_per_worker=0.25"], Resources()),
    ],
)
def test_a_job_may_use_what_the_recipe_says(settings: list[str], resources: Resources) -> None:
    recipe = small_recipe(*settings)
    assert asset(recipe, "tokens/t2i").resources == resources
    assert asset(recipe, "t2i/scored").resources == Resources()


def test_a_family_without_documents_is_refused() -> None:
    with pytest.raises(UserError, match=r"stages\.alignment\.mixture: no asset produces documents for t2i"):
        tokens_read(small_recipe(), "alignment", [])
