"""Collect parts of a model's export: the recipe for its model card, and a LoRA's factors and base model."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING

from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.outputs.manifest import find_manifest
from nextscale.jobs.recipe import Recipe
from nextscale.pipelines.workspace.models.stored_model import StoredModel

if TYPE_CHECKING:
    from torch import Tensor


def build_card_recipe(stored: StoredModel) -> Recipe:
    """Return a stored model's recipe, adjusted so that the model card describes the model correctly.

    Hub models get their pinned commits, and the base model is named as the starting point. `input_features`
    is read from the weights' config, because a fine-tuned model keeps the value of its base.
    """
    from nextscale.jobs.common.models.output_folders import model_folder
    from nextscale.model.transformer.config import TransformerConfig

    recipe = stored.with_commits(stored.recipe)
    with model_folder(stored.weights, ".json") as folder:
        model = recipe.model.model_copy(
            update={"input_features": TransformerConfig.load(folder).input_features}
        )
    # The card names the first stage's starting point, which must not be a folder of this home.
    first = next(iter(recipe.stages))
    stages = recipe.stages | {first: recipe.stages[first].model_copy(update={"start_from": stored.base})}
    model = model.model_copy(update={"pretrained": stored.base})
    return recipe.model_copy(update={"model": model, "stages": stages})


def factors_of(stored: StoredModel) -> list[Mapping[str, Tensor]]:
    """Load the LoRA factors of every training stage of a model that used LoRA, in training order.

    Raises:
        UserError: no stage used LoRA.
    """
    from nextscale.jobs.common.training.checkpoints.merged_lora import FACTORS
    from nextscale.jobs.common.training.checkpoints.reading import factors_at
    from nextscale.model.exports.stored import StoredTensors

    found: list[Mapping[str, Tensor]] = []
    for one in stored.trainings():
        if one.step:
            found += filter(None, [factors_at(one.place.folder, one.step)])
        elif storage.exists(uri := storage.join(one.place.folder, FACTORS)):
            found.append(StoredTensors([uri]))
    if found:
        return found
    fix = "Leave it out, or train a stage with `lora: {rank: 16}`"
    raise UserError(f"{stored.name} was trained without a LoRA", "--lora", fix)


def base_of(stored: StoredModel, given: str | None) -> str:
    """Return the name of a LoRA's base model: `given`, or else the model that the training started from.

    The base must be an export or a language model.

    Raises:
        UserError: the base exists only inside a home.
    """
    from nextscale.jobs.common.models.resolve import resolve
    from nextscale.model.exports.errors import blame_setting
    from nextscale.model.exports.resolve import Export

    name = given or stored.base
    if name is None or find_manifest(name):
        fix = "Export the model that the LoRA was trained on, and pass that folder as --base"
        raise UserError("the base of this LoRA is only in a home", "--lora", fix)
    with blame_setting("--base", "Specify an export or a language model"):
        return found.name if isinstance(found := resolve(name), Export) else name
