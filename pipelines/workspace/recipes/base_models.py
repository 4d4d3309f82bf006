"""Read a base model's inherited settings and its recommendations for fine-tuning."""

from __future__ import annotations

import math
from collections.abc import Iterable
from pathlib import Path
from typing import Any

from nextscale.assets.home.history.layers import Recommendations
from nextscale.infra.errors import UserError
from nextscale.jobs.common.models.finetune_defaults import read_finetune_settings
from nextscale.jobs.recipe.exported_model import PRETRAINED, ExportedModel, read_exported_model
from nextscale.jobs.recipe.merge import Merged, Values, get_value
from nextscale.model.exports.shipped_models import find_shipped
from nextscale.pipelines.workspace.recipes.facts import ExportedModels
from nextscale.pipelines.workspace.recipes.inherited import list_needed_models

STAGE = "stages.finetune"
"""The stage for which a model's `finetune.json` recommends settings."""


def read_base_models(merged: Merged, home: str | None, others: Iterable[Any] = ()) -> ExportedModels:
    """Read the exported models that a recipe names. The hub is contacted only if the recipe needs that.

    Args:
        home: the project's output directory. It may have pinned a commit of a model.
        others: further values that `model.pretrained` may get.
    """
    names = [one for one in (get_value(merged.values, PRETRAINED), *others) if isinstance(one, str)]
    needed = [one for name in names for one in list_needed_models(name, merged)]
    found: dict[str, ExportedModel | UserError] = {}
    for name in {*needed, *filter(_is_local, names)}:
        try:
            found |= {name: model} if (model := read_exported_model(name, home)) else {}
        except UserError as error:
            found[name] = error
    return found


def read_recommendations(model: str, values: Values) -> Recommendations:
    """Return the settings that a model recommends for a recipe's values.

    Raises:
        UserError: the model's recommendations cannot be read.
    """
    has_lora = get_value(values, f"{STAGE}.lora") is not None
    found = dict(read_finetune_settings(model, has_lora))
    steps, limit = str(found.get(f"{STAGE}.steps")), str(get_value(values, f"{STAGE}.readings.max_steps"))
    is_allowed = steps.isdecimal() and 0 < int(steps) <= (int(limit) if limit.isdecimal() else math.inf)
    # The model's steps suit a few images, so a large dataset may take more.
    if is_allowed and get_value(values, f"{STAGE}.readings") is not None:
        found[f"{STAGE}.readings.min_steps"] = found.pop(f"{STAGE}.steps")
    return Recommendations(model=model, has_lora=has_lora, values=found)


def _is_local(name: str) -> bool:
    return bool(find_shipped(name)) or Path(name).expanduser().is_dir()
