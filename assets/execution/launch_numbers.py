"""This module defines number fields for Dagster's launchpad that also accept `1e-4` and `1e3`.

The launchpad reads YAML 1.1, in which these are strings, so Dagster's own `Float` and `Int` refuse them. The
types here convert them, and refuse everything else when the run is launched, before any step starts.
"""

from __future__ import annotations

import math
from types import NoneType
from typing import Any, get_args

import dagster as dg

from nextscale.assets.execution.dagster_internals import ConvertedType


def _parse_float(value: Any) -> float:
    try:
        number = math.nan if isinstance(value, bool) else float(value)
    except TypeError, ValueError, OverflowError:
        number = math.nan
    if not math.isfinite(number):
        raise ValueError(f"{value!r} is not a finite number. Write one such as 0.5, 200 or 1e-4")
    return number


def _parse_integer(value: Any) -> int:
    if isinstance(value, dict) and list(value) == ["env"] and isinstance(value["env"], str):
        # This is Dagster's syntax for an environment variable.
        return int(dg.IntSource.post_process(value))  # type: ignore[no-untyped-call]
    if not (number := _parse_float(value)).is_integer():
        raise ValueError(f"{value!r} is not a whole number. Write one such as 200 or 1e3")
    return value if isinstance(value, int) else int(number)


NUMBER = ConvertedType("Number", _parse_float)
WHOLE_NUMBER = ConvertedType("WholeNumber", _parse_integer)

FROM_RECIPE = "recipe"
"""The word that leaves a hyperparameter at the recipe's value."""

NUMBER_OR_RECIPE = ConvertedType(
    "NumberOrRecipe", lambda one: one if one == FROM_RECIPE else _parse_float(one)
)
WHOLE_NUMBER_OR_RECIPE = ConvertedType(
    "WholeNumberOrRecipe", lambda one: one if one == FROM_RECIPE else _parse_integer(one)
)


def config_type(annotation: Any) -> Any:
    """Return the launchpad's config type for a `float`, `int`, `str` or `bool` field, optional or not."""
    if options := [one for one in get_args(annotation) if one is not NoneType]:
        return dg.Noneable(config_type(options[0]))
    return {float: NUMBER, int: WHOLE_NUMBER, str: dg.StringSource}.get(annotation, annotation)
