"""Convert the values of a recipe in an earlier format to the current format."""

from __future__ import annotations

import math
import sys
from contextlib import suppress
from typing import Any

import yaml

from nextscale.jobs.common.fingerprints.baseline import Defaults
from nextscale.jobs.recipe import FORMAT
from nextscale.jobs.recipe.implied import Values, is_mixed, list_optional_sources, with_default

_FORMAT_2: Defaults = {
    "Inference": {"fast_kernels": None},
    "RaftFlow": {"device": "cpu"},
    "Stage": {"warmup_steps": 20},
    "SubjectCuration": {"min_similarity": 0.6, "pairs_per_picture": 3},
    "TextFilters": {"max_characters": 200_000},
}
_FORMAT_1: Defaults = _FORMAT_2 | {
    "Recipe": {"device": "cpu", "metrics": None, "data_cards": False},
    "T2ICuration": {"across_drops": False},
    "Model": {"context_mode": "shifted"},
    "Packing": {"held_out": 0.0},
    "Stage": {"decay_embeddings": True, "warmup_steps": 20},
    "_Generated": {"generator": 1},
    "SceneVideosSource": {"generator": 2},
}
_DEFAULTS = {"1": _FORMAT_1, "2": _FORMAT_2}
"""The defaults in which each earlier format differs from format 3."""


def convert_recipe(values: Values, unstated: int | None = None) -> tuple[Values, Defaults]:
    """Return a recipe's values in the current format, and the defaults with which to validate them.

    No key is moved, so that an error can be traced to the line where it was typed. Validation reports a
    format that is unknown.

    Args:
        values: the values before validation. They are not modified.
        unstated: the format to assume if the values state none. The default is the current format.
    """
    number = str(values.get("format") or unstated)
    if number not in _DEFAULTS:
        return values, {}
    for family in list_optional_sources(values):
        if not is_mixed(values, family):
            values = with_default(values, f"curation.{family}", None)
    if number == "1":
        values = _convert_first_format(values)
    return values | {"format": FORMAT}, _DEFAULTS[number]


def keeps_default_entries(written: Values, unstated: int | None) -> bool:
    """Return whether a setting for one entry of a default mapping keeps the others, in a file's format."""
    return str(written.get("format") or unstated) not in _DEFAULTS


def _convert_first_format(node: Any) -> Any:
    """Convert the values that only format 1 accepted, at any depth."""
    if not isinstance(node, dict):
        return sys.float_info.max if node in (math.inf, ".inf", ".Inf", ".INF") else node
    node = {key: _convert_first_format(value) for key, value in node.items()}
    if isinstance(seed := node.get("seed"), str) and len(seed) < 100:  # It may be `0x2a` or `007`.
        with suppress(yaml.YAMLError, ValueError):
            node["seed"] = number if isinstance(number := yaml.safe_load(seed), int) else seed
    if isinstance(tokenizer := node.get("tokenizer"), dict) and tokenizer.get("preset") == "demo":
        tokenizer["preset"] = "scenes-128"
    packing, mixture = node.get("packing"), node.get("mixture", ["t2i"])
    if (
        isinstance(packing, dict)
        and isinstance(packing.get("repeats"), dict)
        and isinstance(mixture, dict | list)
    ):
        packing["repeats"] = {name: times for name, times in packing["repeats"].items() if name in mixture}
    return node
