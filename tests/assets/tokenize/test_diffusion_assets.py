"""The diffusion decoder in a recipe: its assets, its data, and what a change makes stale."""

from __future__ import annotations

import pytest
from small_project import small_recipe

from nextscale.assets.graph import job_assets
from nextscale.assets.planner.grouping import grouped
from nextscale.infra.errors import UserError

BASE = "diffusion={level: demo, base: {steps: 2}}"
BOTH = (BASE, "diffusion.upsampling={steps: 2}")
MIX = "sources.t2i={kind: mix, parts: {made: {kind: scenes, count: 9}, taken: {kind: scenes, count: 9}}}"


def fingerprints(*settings: str) -> dict[str, str]:
    recipe = small_recipe(*settings)
    whole = (asset for asset in job_assets(recipe) if asset.partitioning == "none")
    return {asset.key: asset.fingerprint(recipe, None, {key: [] for key in asset.inputs}) for asset in whole}


def changed(*settings: str) -> set[str]:
    before = fingerprints(*BOTH)
    return {key for key, one in fingerprints(*BOTH, *settings).items() if one != before[key]}


def test_it_is_optional_and_changes_nothing_else() -> None:
    without, with_it = fingerprints(), fingerprints(*BOTH)
    assert without.items() <= with_it.items()
    added = ["diffusion/base", "diffusion/upsampling", "evaluation/diffusion"]
    assert with_it.keys() - without.keys() == set(added)
    assert [
        asset.key for asset in grouped(job_assets(small_recipe(*BOTH)))["train_diffusion_decoder"]
    ] == added


def test_only_what_shapes_the_weights_trains_them_again() -> None:
    assert changed("diffusion.base.workers=2", "diffusion.base.pictures_at_once=1") == set()
    assert changed("diffusion.sampling.steps=3") == {"evaluation/diffusion"}
    assert changed("diffusion.upsampling.steps=3") == {"diffusion/upsampling"}
    assert "diffusion/base" in changed("forgotten=['00000000000000ab']")


@pytest.mark.parametrize(("stages", "last"), [((BASE,), "diffusion/base"), (BOTH, "diffusion/upsampling")])
def test_evaluations_refine_with_the_last_training(stages: tuple[str, ...], last: str) -> None:
    twice = "benchmarks={plain: {kind: scenes}, refined: {kind: scenes, refine: true}}"
    assets = job_assets(small_recipe(*stages, "evaluation.refine=true", twice))
    readers = {asset.key.rpartition("/")[2] for asset in assets if last in asset.inputs}
    assert readers == {"diffusion", "fixed_prompts", "refined"}


@pytest.mark.parametrize(("kind", "data"), [("unet", "synthetic"), ("flux", "real")])
def test_the_data_is_the_papers_unless_the_recipe_says_otherwise(kind: str, data: str) -> None:
    settings = (
        BASE,
        MIX,
        f"diffusion.backbone={{kind: {kind}, pretrained: a/b}}",
        "diffusion.synthetic=[made]",
    )
    assert small_recipe(*settings).diffusion.trained_on == data
    assert small_recipe(*settings, "diffusion.data=all").diffusion.trained_on == "all"


@pytest.mark.parametrize(
    ("settings", "line"),
    [
        (["evaluation.refine=true"], "evaluation.refine needs the section `diffusion`"),
        (["benchmarks={b: {kind: scenes, refine: true}}"], "benchmarks.b.refine needs"),
        ([BASE, "diffusion.level=huge"], "diffusion names level 'huge'"),
        ([BASE, "levels.other={schedule: [1], cell: 32}", "diffusion.level=other"], "a different `cell`"),
        ([BASE, "diffusion.backbone={kind: unet, pretrained: a/b}"], "list them in `synthetic`"),
        ([BASE, MIX, "diffusion.synthetic=[mad]"], "names 'mad'; parts are made, taken"),
        ([BASE, "diffusion.base.workers=3"], "not a multiple of workers"),
    ],
)
def test_what_cannot_work_is_refused_with_the_recipe(settings: list[str], line: str) -> None:
    with pytest.raises(UserError, match=line):
        small_recipe(*settings)
