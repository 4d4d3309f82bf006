"""Define the types of the recipe keys `variants` and `seeds`.

Only their syntax is validated here. The settings in a variant are checked when a command reads the recipe.
"""

from __future__ import annotations

import re
from typing import Annotated, Any

from pydantic import AfterValidator, BeforeValidator, Field, JsonValue

from nextscale.infra.config.safe_yaml import convert_unquoted

BASELINE = "baseline"
"""The name under which the unmodified recipe is listed among its variants."""

_SHARED_KEYS = ("format", "name", "seeds", "variants", "nightly", "forgotten")
"""The recipe keys that all variants share, and that no variant may override."""


def _parse_overrides(changes: Any) -> Any:
    if not changes:
        raise ValueError("does not differ from the baseline. Add a setting, such as `model.separate_heads`")
    if not isinstance(changes, dict):
        raise ValueError("expected settings by their dotted keys, such as `{model.separate_heads: true}`")
    for key in map(str, changes):
        if not all(key.split(".")):
            raise ValueError(f"{key!r} is not of the form key.subkey")
        if key.partition(".")[0] in _SHARED_KEYS:
            raise ValueError(f"{key!r} applies to all variants. Set it at the top of the recipe")
    return convert_unquoted(changes)


def _check_variant_names(variants: dict[str, Any]) -> dict[str, Any]:
    for name in variants:
        if name.lower() == BASELINE:
            raise ValueError(f"{name!r} is the name of the recipe itself. Choose another")
        if not re.fullmatch(r"[\w-]{1,40}", name):
            raise ValueError(f"{name!r} is not a valid name. Use up to 40 letters, digits, _ and -")
    return variants


def _check_unique_seeds(seeds: list[int]) -> list[int]:
    if twice := [seed for seed in seeds if seeds.count(seed) > 1]:
        raise ValueError(f"{twice[0]} appears twice")
    return seeds


Variants = Annotated[
    dict[str, Annotated[dict[str, JsonValue], BeforeValidator(_parse_overrides)]],
    Field(max_length=100),
    AfterValidator(_check_variant_names),
]
Seeds = Annotated[
    list[Annotated[int, Field(ge=0, lt=2**32)]], Field(max_length=100), AfterValidator(_check_unique_seeds)
]
