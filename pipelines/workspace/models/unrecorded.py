"""Infer the recipe and the tokenizer of a model whose recorded origin is missing or damaged."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TYPE_CHECKING

from nextscale.infra.errors import UserError
from nextscale.jobs.recipe import Recipe
from nextscale.model.levels import FrameLevel

if TYPE_CHECKING:
    from nextscale.assets.home.locate import Place
    from nextscale.pipelines.workspace.home import Workspace


def likely_recipe(workspace: Workspace, training: Place) -> Recipe:
    """Reconstruct a plausible recipe for a training whose recipe was never recorded.

    The result is the home's recipe, renamed to `unknown`, with the training's stage, level and text
    tokenizer.
    """
    recipe, name = workspace.recipe, training.asset.key.partition("/")[2]
    told = training.manifest.metadata if training.manifest else {}
    model = recipe.model.model_copy(update={key: told[key] for key in ("text_tokenizer",) if key in told})
    recipe = recipe.model_copy(update={"name": "unknown", "model": model})
    if name in recipe.trainings and name not in recipe.stages:  # Reinforcement learning has no packs.
        return recipe
    stage = recipe.stages.get(name) or list(recipe.stages.values())[-1]
    levels = {stage.level: recipe.levels[stage.level]} | recipe.levels
    if packed := _packed_level(workspace, training):
        levels = {key: one for key, one in levels.items() if one.schedules() == packed.schedules()}
        levels = levels or {"trained": packed}
    stage = stage.model_copy(update={"level": next(iter(levels)), "start_from": None})
    return recipe.model_copy(
        update={"levels": recipe.levels | levels, "stages": recipe.stages | {name: stage}}
    )


def _packed_level(workspace: Workspace, training: Place) -> FrameLevel | None:
    """Infer the largest resolution level in a training's packs.

    Return None if the packs were removed, or if the candidate pack folders disagree.
    """
    from nextscale.jobs.common.formats.token_readers import PackReader

    key = training.asset.key.replace("training/", "packs/", 1)
    stored = workspace.stored(["checkpoints", key])
    folders = next(one.place for one in stored if one.place.folder == training.folder).upstream.get(key, [])
    readers = (PackReader([folder]) for folder in folders)
    found = {
        max(schedules.values(), key=lambda one: (len(one.grids), one.tokens))
        for reader in readers
        if len(reader) and (schedules := reader.schedules(0))
    }
    if len({(len(one.grids), one.cell) for one in found}) != 1:
        return None
    schedule = found.pop()
    paper = FrameLevel(schedule="table14", scales=min(len(schedule.grids), 18), cell=schedule.cell)
    if schedule in paper.schedules():
        return paper
    return FrameLevel(schedule=[height for height, _ in schedule.grids], cell=schedule.cell)


def nearest_tokenizer(training: Place, tokenizers: Sequence[str]) -> str:
    """Return the tokenizer folder whose codebook is closest to the trained transformer's codebook.

    The transformer's codebook began as a copy of its tokenizer's, so this identifies that tokenizer.

    Raises:
        UserError: the training has not finished, so there is nothing to compare.
    """
    from nextscale.jobs.common.models.load import load_tokenizer, load_transformer

    if training.manifest is None:
        fix = "Run the recipe that started it, to resume it"
        raise UserError(
            "the home has several tokenizers, and this training does not record which one it used",
            training.folder,
            fix,
        )
    own_VC = load_transformer(training.folder).visual.codebook.weight.detach()

    def distance(folder: str) -> float:
        codebook_VC = load_tokenizer(folder).codebook().detach()
        return (
            float((codebook_VC - own_VC).abs().mean()) if codebook_VC.shape == own_VC.shape else float("inf")
        )

    return min(tokenizers, key=distance)


def have_same_codes(one: str, other: str) -> bool:
    """Return whether the finished tokenizers in two folders have the same codebook."""
    from nextscale.jobs.common.models.load import load_tokenizer

    return load_tokenizer(one).codebook().equal(load_tokenizer(other).codebook())
