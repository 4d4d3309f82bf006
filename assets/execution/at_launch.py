"""This module defines the settings that users can enter in Dagster's launchpad when they start a training.

Runtime settings are not part of any fingerprint, and apply to one run only. Hyperparameters change the
recipe of the run, which `Project.prepare_step` resolves.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import dagster as dg
from pydantic import ValidationError

from nextscale.assets.execution.launch_numbers import (
    FROM_RECIPE,
    NUMBER,
    NUMBER_OR_RECIPE,
    WHOLE_NUMBER_OR_RECIPE,
    config_type,
)
from nextscale.assets.home.project import Project
from nextscale.assets.job_asset import JobAsset
from nextscale.infra.errors import UserError
from nextscale.infra.job import JobSpec
from nextscale.jobs.recipe import Recipe

HELP = (
    "Runtime settings for this run only. Hyperparameters, such as steps and learning rate, are set in the "
    "recipe."
)
_WITH_HYPERPARAMETERS = (
    "Runtime settings apply to this run only. Hyperparameters that you set, such as `learning_rate`, make "
    "the run a trial: the home's recipe and its current model stay as they are, unless you set `adopt`."
)
_HYPERPARAMETERS: dict[str, tuple[Any, str]] = {
    "learning_rate": (NUMBER_OR_RECIPE, "Peak learning rate."),
    "steps": (WHOLE_NUMBER_OR_RECIPE, "Optimizer steps."),
    "mixture": ({str: NUMBER}, "The relative share of tokens of each family."),
    "lora_rank": (WHOLE_NUMBER_OR_RECIPE, "Train a LoRA of this rank; 0: all weights."),
    "start_from": (str, "A model or checkpoint, such as `STAGE/4f0c2a19@best`; empty: the default."),
}
"""The type and description of each hyperparameter that the launchpad accepts.

The launchpad lists only fields whose default is not null. The numbers default to the word `recipe`, because
their values would overwrite a recipe that has changed since Dagster loaded it.
"""

_NUMBERS = ("learning_rate", "steps", "lora_rank")

_TRIAL_FIELDS = {
    "name": dg.Field(str, default_value="", description="A name for the model, which Compare shows."),
    "note": dg.Field(str, default_value="", description="A note on the model."),
    "adopt": dg.Field(
        bool,
        default_value=False,
        description="Store the hyperparameters in the home's recipe if the training succeeds.",
    ),
}


def form(asset: JobAsset, recipe: Recipe, hyperparameters: bool = False) -> dg.Field | None:
    """Return Dagster's config schema for the settings that an asset accepts at launch, or else None.

    If `hyperparameters` is true, a training stage also accepts hyperparameters such as the learning rate.
    """
    if asset.at_launch is None:
        return None
    name, shown = asset.at_launch
    section = getattr(asset.settings(recipe, None), name)
    fields = {
        key: dg.Field(
            config_type(field.annotation), default_value=getattr(section, key), description=field.description
        )
        for key, field in type(section).model_fields.items()
        if key in shown
    }
    if not hyperparameters or name != "stage":
        return dg.Field(fields, description=HELP)
    for key, (kind, about) in _HYPERPARAMETERS.items():
        default: dict[str, Any] = {"default_value": FROM_RECIPE} if key in _NUMBERS else {}
        fields[key] = dg.Field(kind, is_required=False, description=about, **default)
    return dg.Field(fields | _TRIAL_FIELDS, description=_WITH_HYPERPARAMETERS)


def read_config(project: Project, run_config: Mapping[str, Any], stage: str) -> Mapping[str, Any]:
    """Return what the user has entered in the launchpad for the training of a stage."""
    step = project.namespace.key(f"training/{stage}").to_python_identifier()
    return run_config.get("ops", {}).get(step, {}).get("config") or {}


def read_hyperparameters(config: Mapping[str, Any]) -> dict[str, Any]:
    """Return the hyperparameters among the launchpad's entries for one training."""
    given = (key for key in _HYPERPARAMETERS if key in config)
    return {
        key: _convert(key, config[key])
        for key in given
        if not (key in _NUMBERS and config[key] == FROM_RECIPE)
    }


def _convert(key: str, value: Any) -> Any:
    """Convert a hyperparameter to its field's type. Dagster stores a run's config as the user typed it."""
    kind = _HYPERPARAMETERS[key][0]
    if isinstance(kind, dict):
        return {name: kind[str].convert(one) for name, one in value.items()}
    return value if kind is str else kind.convert(value)


def with_given(asset: JobAsset, spec: JobSpec[Any], given: Mapping[str, Any] | None) -> JobSpec[Any]:
    """Return a job's spec with the runtime settings that the user entered in the launchpad.

    Raises:
        UserError: a value is not allowed.
    """
    if asset.at_launch is None or not given:
        return spec
    name, shown = asset.at_launch
    given = {key: value for key, value in given.items() if key in shown}
    section = getattr(spec.settings, name)
    try:
        valid = type(section).model_validate(section.model_dump() | dict(given))
    except ValidationError as error:
        first = error.errors()[0]
        what = ": ".join([*map(str, first["loc"]), first["msg"]])
        raise UserError(what, f"launching {asset.key}", "Correct it in the launchpad") from error
    # Update only the changed values, so that the settings which are chosen to fit the GPUs stay unset.
    changed = section.model_copy(update={key: new for key, new in valid if new != getattr(section, key)})
    return spec.model_copy(update={"settings": spec.settings.model_copy(update={name: changed})})
