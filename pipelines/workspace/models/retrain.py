"""Prepare the recipe to retrain a stage with other hyperparameters, or to train a model for more steps."""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import Any

from nextscale.assets.home.history.recipes import archive, is_archived, recipe_id
from nextscale.infra.errors import UserError
from nextscale.infra.outputs.manifest import find_manifest
from nextscale.jobs.common.fingerprints.places import as_compared
from nextscale.jobs.pack.settings import CAPPED, Packing
from nextscale.jobs.recipe import Recipe
from nextscale.jobs.train.settings import Stage
from nextscale.pipelines.workspace.home import Workspace
from nextscale.pipelines.workspace.models.resolve import stored_models
from nextscale.pipelines.workspace.models.stored_model import StoredModel
from nextscale.pipelines.workspace.recipes.fit import draft_with_fit


def overrides_of(recipe: Recipe, stage: str, given: Mapping[str, Any]) -> list[str]:
    """Convert a stage's hyperparameters into `dotted.key=value` overrides, as `--set` accepts them.

    A `lora_rank` of 0 turns LoRA off, and an empty `start_from` clears that setting. Other
    hyperparameters make a new training, so they clear `resume_from`.
    """
    values, lora = dict(given), recipe.stages[stage].lora
    if "lora_rank" in values:
        rank = values.pop("lora_rank")
        values["lora"] = (lora.model_dump() if lora else {}) | {"rank": rank} if rank else None
    if values.get("start_from") == "":
        values["start_from"] = None
    if values and recipe.stages[stage].resume_from:
        values["resume_from"] = None
    return [f"stages.{stage}.{key}={json.dumps(value, ensure_ascii=False)}" for key, value in values.items()]


def draft_trial(base: Workspace, changes: Mapping[str, Mapping[str, Any]]) -> Workspace:
    """Resolve the home's recipe, which `base` has, with new hyperparameters by stage, as `--set` would.

    Raises:
        UserError: the recipe does not allow the values.
    """
    overrides = [one for stage, given in changes.items() for one in overrides_of(base.recipe, stage, given)]
    return draft_with_fit(base.home, None, overrides)


def drop_added_restarts(workspace: Workspace, stage: str, given: Mapping[str, Any]) -> dict[str, Any]:
    """Return a stage's new hyperparameters, with empty `restarts` if `nextscale continue` has added these.

    A new training thus gets one cycle of the learning rate. The restarts count as added if a model ends at
    the last of them.
    """
    restarts = workspace.recipe.stages[stage].restarts
    models = stored_models(workspace) if given and restarts else []
    is_continued = any(one.stage == stage and one.length == restarts[-1] for one in models)
    return {**given, "restarts": []} if is_continued else dict(given)


def archive_recipe(workspace: Workspace) -> str:
    """Make sure that the home's history has the workspace's recipe, and return the recipe's id."""
    workspace.remember_outputs()
    if not is_archived(workspace.home, workspace.recipe):
        archive(workspace.home, workspace.recipe)
    return recipe_id(workspace.recipe)


def prepare_continuation(model: StoredModel, more: int) -> Workspace:
    """Return a workspace whose recipe finishes a model's training and extends it by `more` steps.

    The recipe resumes the training only if the data is unchanged. `api/continuation.py` checks that.

    Raises:
        UserError: there is nothing to do, or the training cannot be resumed and would have to start over.
    """
    if model.step:
        raise UserError("only the end of a training can be continued", "--model", advise_new_training(model))
    if model.place.manifest and not more:
        raise UserError("its training has finished", model.name, "Say how many steps to add: --steps 500")
    recipe = find_own_recipe(model)
    if not model.steps:
        raise UserError("its checkpoints were removed", model.name, advise_new_training(model))
    training, end = recipe.training(model.stage), model.length
    if more and isinstance(training, Stage):
        restarts = [one for one in training.restarts if one < end] + [end] * _decays(training)
        packing = _make_room(training, more) if _has_capped_packs(model) else training.packing
        recipe = extend_stage(recipe, model.stage, end + more, restarts=restarts, packing=packing)
    elif more and training.final_learning_rate == 1:
        recipe = recipe.model_copy(
            update={"reinforcement": training.model_copy(update={"steps": end + more})}
        )
    elif more:
        raise UserError("its learning rate has decayed", model.name, advise_new_training(model))
    return Workspace(model.workspace.home, recipe)


def _has_capped_packs(model: StoredModel) -> bool:
    manifest = find_manifest(model.packs) if model.packs else None
    return bool(manifest and CAPPED in manifest.metadata)


def _make_room(stage: Stage, steps: int) -> Packing:
    """Return a stage's packing with room for the data of further steps."""
    most = stage.packing.max_packs
    return stage.packing.model_copy(update={"max_packs": most and most + steps * stage.packs_per_step})


def find_own_recipe(model: StoredModel) -> Recipe:
    """Return a model's recipe with the home's takedowns and schedule, and each source's present location.

    Raises:
        UserError: the recipe was not recorded.
    """
    current, recipe = model.workspace.recipe, model.stored.recipe
    if model.stored.is_current:
        return current
    if recipe is None:
        raise UserError("its recipe was not recorded", model.name, advise_new_training(model))
    own = recipe.sources.given()
    moved = {
        str(family): source
        for family, source in current.sources.given().items()
        if family in own and as_compared(own[family]) == as_compared(source)
    }
    kept = {"forgotten": current.forgotten, "nightly": current.nightly}
    return recipe.model_copy(update={"sources": recipe.sources.model_copy(update=moved), **kept})


def extend_stage(recipe: Recipe, stage: str, steps: int, **changes: Any) -> Recipe:
    """Return the recipe with a stage's new length and other changes. Later stages start from its end."""
    names, length = list(recipe.stages), {"steps": steps, "tokens": None, "epochs": None}
    later = {
        name: recipe.stages[name].model_copy(update={"resume_from": None})
        for name in names[names.index(stage) + 1 :]
    }
    own = {stage: recipe.stages[stage].model_copy(update=length | changes)}
    return recipe.model_copy(update={"stages": recipe.stages | own | later})


def advise_new_training(model: StoredModel) -> str:
    """Return the advice on how to start from the weights of a model that cannot be continued."""
    section = f"stages.{model.stage}" if model.stage in model.recipe.stages else "reinforcement"
    stage = model.workspace.recipe.stages.get(model.stage)
    anew = f" --set {section}.resume_from=null" if stage and stage.resume_from else ""
    return (
        f"Start a new training from its weights: nextscale run --set {section}.start_from={model.name}{anew}"
    )


def _decays(stage: Stage) -> bool:
    return stage.decay > 0 and stage.final_learning_rate < 1
