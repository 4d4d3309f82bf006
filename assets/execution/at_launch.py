"""This module defines the settings that users can enter in Dagster's launchpad when they start a training.

Runtime settings are not part of any fingerprint, and apply to one run only. Hyperparameters make the run a
trial, which leaves the home's recipe and its current model as they are. With `adopt`, they are saved in the
recipe once their training has succeeded, so a launch that fails or is cancelled changes nothing.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from typing import Any

import dagster as dg
from pydantic import ValidationError

from nextscale.assets.execution.launch_numbers import NUMBER, WHOLE_NUMBER, config_type
from nextscale.assets.home.locate import find_drops
from nextscale.assets.home.project import Project
from nextscale.assets.home.trials import mark_trial_assets
from nextscale.assets.job_asset import JobAsset
from nextscale.infra.errors import UserError
from nextscale.infra.job import JobSpec
from nextscale.jobs.common.recipe import Recipe

HELP = (
    "Runtime settings for this run only. Hyperparameters, such as steps and learning rate, are set in the "
    "recipe."
)
_WITH_HYPERPARAMETERS = (
    "Runtime settings apply to this run only. Hyperparameters that you add, such as `learning_rate`, make "
    "the run a trial: the home's recipe and its current model stay as they are, unless you set `adopt`."
)
_HYPERPARAMETERS: dict[str, tuple[Any, str]] = {
    "learning_rate": (NUMBER, "Peak learning rate."),
    "steps": (WHOLE_NUMBER, "Optimizer steps."),
    "mixture": ({str: NUMBER}, "The relative share of tokens of each family."),
    "lora_rank": (WHOLE_NUMBER, "Train a LoRA of this rank; 0: all weights."),
    "start_from": (str, "A model or checkpoint, such as `STAGE/4f0c2a19@best`; empty: the default."),
}
"""The type and description of each hyperparameter that the launchpad accepts.

The fields have no defaults, because a default would overwrite a recipe that has changed since Dagster loaded
it.
"""

_TRIAL_FIELDS = {
    "name": dg.Field(str, is_required=False, description="A name for the model, which Compare shows."),
    "note": dg.Field(str, is_required=False, description="A note on the model."),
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
        fields[key] = dg.Field(kind, is_required=False, description=about)
    return dg.Field(fields | _TRIAL_FIELDS, description=_WITH_HYPERPARAMETERS)


def apply_launch_hyperparameters(project: Project, run_config: Mapping[str, Any]) -> Project:
    """Return the project with the hyperparameters in a run's config. The home's recipe stays as it is.

    Every step of the run must call this, so that all steps use the same recipe.

    Raises:
        UserError: a value is not allowed.
    """
    if project.change_stages and (changes := _read_hyperparameters(project, run_config)):
        launched = replace(project, recipe=project.change_stages(changes, False))
        return launched if _is_adopted(project, run_config) else mark_trial_assets(launched, project.recipe)
    return project


def prepare_launched_training(
    project: Project, asset: JobAsset, context: dg.AssetExecutionContext
) -> Project:
    """Store the name and note that a training got in the launchpad, and keep a trial from becoming current.

    Raises:
        UserError: the name or the note is not allowed.
    """
    config = _read_config(project, context.run.run_config, asset.key)
    name, note, is_trial = config.get("name"), config.get("note"), asset.key in project.trial_assets
    if not (project.start_training and asset.group == "training" and (name or note or is_trial)):
        return project
    if is_trial:
        context.log.info(
            "This is a trial, so the home's recipe and its current model stay as they are. To take over its "
            "settings, use `Adopt` on the Training page, or launch it with `adopt: true`."
        )
    return project.start_training(project, find_drops(project, context.instance), asset, name, note)


def store_launch_hyperparameters(project: Project, run_config: Mapping[str, Any], finished: str) -> None:
    """Save a run's hyperparameters in the home's recipe, if the run has `adopt` and has trained them all.

    Args:
        finished: the key of the asset that has just been built.
    """
    changes = _read_hyperparameters(project, run_config) if _is_adopted(project, run_config) else {}
    if project.change_stages and changes and finished == f"training/{list(changes)[-1]}":
        project.change_stages(changes, True)


def _is_adopted(project: Project, run_config: Mapping[str, Any]) -> bool:
    configs = (_read_config(project, run_config, f"training/{stage}") for stage in project.recipe.stages)
    return any(config.get("adopt") for config in configs)


def _read_config(project: Project, run_config: Mapping[str, Any], key: str) -> Mapping[str, Any]:
    """Return what the user has entered for the step of an asset."""
    step = project.namespace.key(key).to_python_identifier()
    return run_config.get("ops", {}).get(step, {}).get("config") or {}


def _read_hyperparameters(project: Project, run_config: Mapping[str, Any]) -> dict[str, dict[str, Any]]:
    changes = {}
    for stage in project.recipe.stages:
        config = _read_config(project, run_config, f"training/{stage}")
        if given := {key: _convert(key, config[key]) for key in _HYPERPARAMETERS if key in config}:
            changes[stage] = given
    return changes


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
