"""Prepare the recipe to retrain a stage with other hyperparameters, or to train a model for more steps."""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import Any

from nextscale.assets.graph import job_assets
from nextscale.assets.home.history.recipes import archive, is_archived, recipe_id
from nextscale.assets.planner.grouping import stage_of
from nextscale.infra.errors import UserError
from nextscale.jobs.recipe import Recipe
from nextscale.jobs.train.settings import Stage
from nextscale.pipelines.workspace.home import Workspace
from nextscale.pipelines.workspace.stored_model import StoredModel


def overrides_of(recipe: Recipe, stage: str, given: Mapping[str, Any]) -> list[str]:
    """Convert a stage's hyperparameters into `dotted.key=value` overrides, as `--set` accepts them.

    A `lora_rank` of 0 turns LoRA off, and an empty `start_from` clears that setting.
    """
    values, lora = dict(given), recipe.stages[stage].lora
    if "lora_rank" in values:
        rank = values.pop("lora_rank")
        values["lora"] = (lora.model_dump() if lora else {}) | {"rank": rank} if rank else None
    if values.get("start_from") == "":
        values["start_from"] = None
    return [f"stages.{stage}.{key}={json.dumps(value, ensure_ascii=False)}" for key, value in values.items()]


def selection_of(recipe: Recipe, stage: str) -> str:
    """Return the `--select` value for a stage's packs, training and evaluations, without its benchmarks."""
    own = (one for one in job_assets(recipe) if stage_of(one) == stage and one.group != "benchmarks")
    return ",".join(one.key for one in own)


def archive_recipe(workspace: Workspace) -> str:
    """Make sure that the home's history has the workspace's recipe, and return the recipe's id."""
    workspace.remember_outputs()
    if not is_archived(workspace.home, workspace.recipe):
        archive(workspace.home, workspace.recipe)
    return recipe_id(workspace.recipe)


def prepare_continuation(model: StoredModel, more: int) -> Workspace:
    """Return a workspace whose recipe finishes a model's training and extends it by `more` steps.

    Raises:
        UserError: there is nothing to do, or the training cannot be resumed and would have to start over.
    """
    recipe = model.workspace.recipe if model.stored.is_current else model.stored.recipe
    if model.place.manifest and not more:
        raise UserError("its training has finished", model.name, "Say how many steps to add: --steps 500")
    section = f"stages.{model.stage}" if model.stage in model.recipe.stages else "reinforcement"
    other_way = (
        f"Start a new training from its weights: nextscale run --set {section}.start_from={model.name}"
    )
    if recipe is None:
        raise UserError("its recipe was not recorded", model.name, other_way)
    places = Workspace(model.workspace.home, recipe).places()
    if (own := next((place for place in places if place.folder == model.place.folder), None)) is None:
        raise UserError("its data has changed or was removed since it was trained", model.name, other_way)
    if not model.steps:
        raise UserError("its checkpoints were removed", model.name, other_way)
    if not more:
        return Workspace(model.workspace.home, recipe)
    training, end = recipe.training(model.stage), model.length
    if isinstance(training, Stage):
        restarts = [one for one in training.restarts if one < end] + [end] * _decays(training)
        changes = {"steps": end + more, "tokens": None, "epochs": None, "restarts": restarts}
        update: dict[str, Any] = {
            "stages": recipe.stages | {model.stage: training.model_copy(update=changes)}
        }
    elif training.final_learning_rate == 1:
        update = {"reinforcement": training.model_copy(update={"steps": end + more})}
    else:
        raise UserError("its learning rate has decayed", model.name, other_way)
    longer = Workspace(model.workspace.home, recipe.model_copy(update=update))
    if not any(
        one.asset.key == model.place.asset.key and one.upstream == own.upstream for one in longer.places()
    ):
        raise UserError(
            "with `tokens.only_used`, more steps would train on other data", model.name, other_way
        )
    return longer


def _decays(stage: Stage) -> bool:
    return stage.decay > 0 and stage.final_learning_rate < 1
