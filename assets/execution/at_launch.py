"""The form for launching a training.

Settings that say how it runs are part of no output's name, and apply to one run. Hyperparameters change the
home's recipe. So what is launched is always what the recipe describes.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from typing import Any

import dagster as dg
from pydantic import ValidationError

from nextscale.assets.execution.launch_numbers import NUMBER, WHOLE_NUMBER, config_type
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
    "Runtime settings apply to this run only. Hyperparameters that you add, such as `learning_rate`, are "
    "stored in the home's recipe; the model of the earlier ones stays."
)
_HYPERPARAMETERS: dict[str, tuple[Any, str]] = {
    "learning_rate": (NUMBER, "Peak learning rate."),
    "steps": (WHOLE_NUMBER, "Optimizer steps."),
    "mixture": ({str: NUMBER}, "The relative share of tokens of each family."),
    "lora_rank": (WHOLE_NUMBER, "Train a LoRA of this rank; 0: all weights."),
    "start_from": (str, "A model or checkpoint, such as `finetune/4f0c2a19@best`; empty: the default."),
}
"""They have no default, which would overwrite a recipe that has changed since Dagster loaded it."""


def form(asset: JobAsset, recipe: Recipe, hyperparameters: bool = False) -> dg.Field | None:
    """Dagster's schema for an asset's settings that may be given at launch; None if there are none."""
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
        fields[key] = dg.Field(kind, is_required=False, description=about)
    return dg.Field(fields, description=_WITH_HYPERPARAMETERS)


def as_launched(project: Project, run_config: Mapping[str, Any]) -> Project:
    """The project with the hyperparameters that a run was given for its stages; each of its steps needs them.

    Raises:
        UserError: a value is not allowed.
    """
    for stage in project.recipe.stages:
        step = project.namespace.key(f"training/{stage}").to_python_identifier()
        config = run_config.get("ops", {}).get(step, {}).get("config", {})
        if project.change_stage and (
            given := {key: _convert(key, config[key]) for key in _HYPERPARAMETERS if key in config}
        ):
            project = replace(project, recipe=project.change_stage(stage, given))
    return project


def _convert(key: str, value: Any) -> Any:
    """Convert a hyperparameter as its field does: a run's configuration is stored as it was typed."""
    kind = _HYPERPARAMETERS[key][0]
    if isinstance(kind, dict):
        return {name: kind[str].convert(one) for name, one in value.items()}
    return value if kind is str else kind.convert(value)


def with_given(asset: JobAsset, spec: JobSpec[Any], given: Mapping[str, Any] | None) -> JobSpec[Any]:
    """What an asset's job is told, with the settings that were given at launch.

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
    # Only what differs, so that settings which the recipe leaves to the GPUs stay unset.
    changed = section.model_copy(update={key: new for key, new in valid if new != getattr(section, key)})
    return spec.model_copy(update={"settings": spec.settings.model_copy(update={name: changed})})
