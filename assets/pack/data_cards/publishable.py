"""This module formats settings for a public data card.

It includes only the values that are known to be neither a path nor a secret.
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterator, Mapping
from typing import Any

from pydantic import BaseModel

from nextscale.infra.config.section import Weights
from nextscale.infra.plugins.settings import Plugin
from nextscale.jobs.common.fingerprints.baseline import has_baseline
from nextscale.jobs.common.fingerprints.places import is_own_path
from nextscale.jobs.common.vlm.settings import Asked
from nextscale.jobs.ingest.sources.settings import Listed, OneSource, fetch_of

_WORDS = re.compile(r"[\w .,+-]{1,80}")
_MODEL = re.compile(r"\w[\w.-]*(/[\w.-]+)?(@\w+)?")
_DATASET = re.compile(r"hf://datasets/([\w.-]+/[\w.-]+)(@\w+)?(/.*)?")
_MAX_ITEMS = 12

_LOCAL = "local files"
_HUB = "hf-hub:"


def describe_source(source: OneSource) -> str:
    """Return a publishable description of where a source's data comes from, such as "local files".

    The names of folders and buckets are left out, because they may identify people and projects.
    """
    if isinstance(source, Plugin):
        return f"the plug-in `{_target(source)}`"
    if not isinstance(source, Listed):
        return "generated"
    if found := _DATASET.fullmatch(source.uri):
        place = f"`{found[1]}{found[2] or ''}` on Hugging Face"
    else:
        place = "an object store" if "://" in source.uri else _LOCAL
    return f"the web, by URLs in {place}" if fetch_of(source) else place


def describe_plugin(plugin: Plugin) -> str:
    """Return a publishable description of a plug-in: its target and, for a built-in score, its options.

    The options of other plug-ins are left out, because they may contain API keys.
    """
    options: object = plugin.options
    told = public_settings(options) if isinstance(options, BaseModel) else {}
    return ", ".join([f"`{_target(plugin)}`", *(f"`{key}: {value}`" for key, value in told.items())])


def _target(plugin: Plugin) -> str:
    return os.path.basename(plugin.target)


def public_settings(section: BaseModel, exclude: Mapping[str, Any] = {}) -> dict[str, str]:
    """Return the publishable values of a settings section as text, by dotted key.

    Only numbers, booleans, plain words and the names of models and plug-ins are included.

    Args:
        exclude: the fields to leave out, in the format of pydantic's `exclude`.
    """
    return dict(_fields(section, exclude))


def _fields(section: BaseModel, exclude: Any) -> Iterator[tuple[str, str]]:
    for name, field in type(section).model_fields.items():
        value = getattr(section, name)
        below = exclude.get(name, ()) if isinstance(exclude, Mapping) else name in exclude or ()
        if below is True or value is None:
            continue
        if name == "frame_filters" and has_baseline(section, name):
            continue  # The fingerprints of stored cards lack this section.
        marks = [mark for mark in field.metadata if isinstance(mark, Weights)]
        if marks:
            is_path = marks[0].kind == "path" and not value.startswith(_HUB)
            yield name, _LOCAL if is_path else _model(value.removeprefix(_HUB))
        elif isinstance(value, Asked):
            yield name, _model(getattr(value, "model", ""))
        elif isinstance(value, Plugin):
            yield name, _target(value)
        elif isinstance(value, BaseModel):
            yield from ((f"{name}.{key}", text) for key, text in _fields(value, below))
        elif text := _format_plain_value(value):
            yield name, text


def _model(name: str) -> str:
    return name if _MODEL.fullmatch(name) and not is_own_path(name) else _LOCAL


def _format_plain_value(value: Any) -> str | None:
    """Format a value as text, or return None if it is empty, long, or not only numbers and plain words."""
    if isinstance(value, bool):
        return str(value).lower()
    if isinstance(value, int | float):
        return f"{value:.12g}"
    if isinstance(value, str):
        return value if _WORDS.fullmatch(value) else None
    if not isinstance(value, list | tuple | dict) or len(value) > _MAX_ITEMS:
        return None
    if isinstance(value, dict):
        is_flat = all(isinstance(one, int | float) for one in value.values())
        value = [f"{key} {_format_plain_value(one)}" for key, one in value.items()] if is_flat else []
    texts = [text for one in value if (text := _format_plain_value(one))]
    return f"[{', '.join(texts)}]" if texts and len(texts) == len(value) else None
