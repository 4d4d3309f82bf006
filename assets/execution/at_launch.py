"""The form for launching a training: settings that say how it runs, with the recipe's values.

They are part of no output's name, so what is launched is always what the recipe describes.
"""

from __future__ import annotations

from collections.abc import Mapping
from types import NoneType
from typing import Any, get_args

import dagster as dg
from pydantic import ValidationError

from nextscale.assets.job_asset import JobAsset
from nextscale.infra.errors import UserError
from nextscale.infra.job import JobSpec
from nextscale.jobs.recipe import Recipe

HELP = (
    "Runtime settings for this run only. Hyperparameters, such as steps and learning rate, are set in the "
    "recipe."
)


def form(asset: JobAsset, recipe: Recipe) -> dg.Field | None:
    """Dagster's schema for an asset's settings that may be given at launch; None if there are none."""
    if asset.at_launch is None:
        return None
    name, shown = asset.at_launch
    section = getattr(asset.settings(recipe, None), name)
    fields = {
        key: dg.Field(
            _type(field.annotation), default_value=getattr(section, key), description=field.description
        )
        for key, field in type(section).model_fields.items()
        if key in shown
    }
    return dg.Field(fields, description=HELP)


def _type(annotation: Any) -> Any:
    """Dagster's type for `int`, `bool`, or one of them and None."""
    options = [one for one in get_args(annotation) if one is not NoneType]
    return dg.Noneable(options[0]) if options else annotation


def with_given(asset: JobAsset, spec: JobSpec[Any], given: Mapping[str, Any] | None) -> JobSpec[Any]:
    """What an asset's job is told, with the settings that were given at launch.

    Raises:
        UserError: a value is not allowed.
    """
    if asset.at_launch is None or not given:
        return spec
    name, _ = asset.at_launch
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
