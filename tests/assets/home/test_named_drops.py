"""What is trained on named drops stays as it is when others come."""

from __future__ import annotations

from dataclasses import replace

import dagster as dg
import pytest
from tests.shipped_recipes import ALL_FAMILIES

from nextscale.assets.graph import job_assets
from nextscale.assets.home.locate import Locator, NotReadyError, Place, current_drops, locate
from nextscale.assets.home.project import Project
from nextscale.assets.planner.plan import StageResult
from nextscale.pipelines.project import load_recipe

Curated = tuple[Project, dg.DagsterInstance, list[StageResult]]


def trained_on(project: Project, drops: list[str] | None) -> Project:
    tokenizer = project.recipe.tokenizer.model_copy(update={"drops": drops})
    return replace(project, recipe=project.recipe.model_copy(update={"tokenizer": tokenizer}))


def place(curated: Curated, drops: list[str] | None, known: int) -> Place:
    """Where the first training is, with the drops named in the recipe, and `known` ones discovered."""
    project, instance, _ = curated
    found = current_drops(instance)
    seen = {**found, "t2i": found["t2i"][:known]}
    return locate(trained_on(project, drops), seen, "tokenizer/pixel")


def test_a_new_drop_changes_a_training_on_all_drops_only(curated: Curated) -> None:
    named = ["t2i-0000"]
    before, after = place(curated, named, 1), place(curated, named, 2)
    assert (before.folder, before.inputs) == (after.folder, after.inputs)
    assert len(after.inputs["t2i/captioned"]) == 1
    assert place(curated, None, 1).fingerprint != place(curated, None, 2).fingerprint


def test_it_is_the_training_on_the_drops_there_were(curated: Curated) -> None:
    """Naming the drops that it was trained on trains nothing anew."""
    assert place(curated, ["t2i-0000"], 2).folder == place(curated, None, 1).folder
    assert place(curated, ["t2i-0001", "t2i-0000"], 2).folder == place(curated, None, 2).folder


def test_a_drop_that_is_not_there_is_named(curated: Curated) -> None:
    with pytest.raises(
        NotReadyError, match=r"tokenizer/pixel: .* unknown drops: t2i-0007. Drops are t2i-0000, t2i-0001"
    ):
        place(curated, ["t2i-0007"], 2)


def test_a_stage_is_trained_on_the_drops_it_names_and_on_whole_other_families(curated: Curated) -> None:
    project, _, _ = curated
    stage = project.recipe.stages["alignment"]
    mixed = stage.model_copy(update={"mixture": {"t2i": 1, "video": 1}, "drops": ["t2i-0001"]})
    recipe = project.recipe.model_copy(
        update={"stages": {"alignment": mixed}, "sources": load_recipe(ALL_FAMILIES).sources}
    )
    drops = {"t2i": ["t2i-0000", "t2i-0001"], "video": ["video-0000"]}
    packs = next(asset for asset in job_assets(recipe) if asset.key == "packs/alignment")
    read = Locator(replace(project, recipe=recipe), drops).read_by(packs, None)
    assert [partition for asset, partition in read if asset.group == "tokens"] == [
        "t2i-0001|small",
        "video-0000|small",
    ]
