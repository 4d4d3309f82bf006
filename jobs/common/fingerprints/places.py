"""Rewrite the paths in settings, and convert settings to a form that does not depend on where files are.

A source's URI is omitted from that form, because the source's file listing already identifies its content.
Local weights and text tokenizers are represented by a checksum of their files, hub models by their name, and
plug-ins by their source code or version.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import cache
from pathlib import Path
from typing import Any, cast

from pydantic import BaseModel

from nextscale.infra.config.section import SCALAR_TYPES, Weights
from nextscale.infra.plugins.settings import map_plugins
from nextscale.jobs.common.fingerprints.baseline import omit_baseline
from nextscale.jobs.curate.redaction.settings import Redacting
from nextscale.jobs.ingest.sources.settings import Listed
from nextscale.model.exports.folders import content_of
from nextscale.model.exports.shipped_models import find_shipped

BUILTIN = "builtin/"
"""The prefix of names such as `builtin/joint`, which refer to a component of the bundled model `builtin`."""

_LOCAL = "local-dir:"
"""The prefix with which open_clip marks a local path."""


def map_places[T](settings: T, source: Callable[[str], str], weights: Callable[[str], str]) -> T:
    """Return the settings with every source URI and every name of weights mapped by a function.

    Args:
        settings: a section of a recipe, or a job's settings. Nested sections are mapped too.
        source: the function to apply to each source's URI.
        weights: the function to apply to each name of weights, which may be a path or a hub name.
    """
    if isinstance(settings, dict):
        return cast(T, {name: map_places(value, source, weights) for name, value in settings.items()})
    if not isinstance(settings, BaseModel):
        return settings
    values = vars(settings)
    found = {
        name: map_places(values[name], source, weights)
        for name in type(settings).model_fields
        if type(values[name]) not in SCALAR_TYPES
    }
    for name, mark in _find_weights_fields(type(settings)).items():
        if values[name] not in (None, *mark.keywords):
            prefix = _LOCAL if values[name].startswith(_LOCAL) else ""
            found[name] = prefix + weights(values[name].removeprefix(prefix))
    if isinstance(settings, Listed):
        found["uri"] = source(settings.uri)
    # Only changed fields are updated, so that `model_fields_set` still shows which keys the recipe omitted.
    changed = {name: new for name, new in found.items() if new is not values[name] and new != values[name]}
    return settings.model_copy(update=changed) if changed else settings


@cache
def _find_weights_fields(section: type[BaseModel]) -> dict[str, Weights]:
    """Return the first `Weights` annotation of each field that has one."""
    fields = section.model_fields.items()
    return {
        name: mark for name, field in fields for mark in field.metadata[::-1] if isinstance(mark, Weights)
    }


def as_compared(settings: BaseModel, exclude: dict[str, Any] | None = None) -> dict[str, Any]:
    """Convert settings to the JSON values that are fingerprinted, with local paths replaced by checksums.

    The result stays the same when files are moved, and changes when their content does. Most settings are
    omitted while they have their baseline (see `baseline.py`).

    Args:
        settings: a section of a recipe, or a job's settings.
        exclude: the fields to ignore, as in pydantic's `exclude`.
    """
    if isinstance(settings, Redacting) and settings.redact and settings.redact.spares_outputs:
        settings = settings.model_copy(update={"redact": None})
    settings = map_plugins(settings, lambda plugin: plugin.as_compared())
    dumped = map_places(settings, lambda _: "", content_of).model_dump(mode="json", exclude=exclude)
    return cast("dict[str, Any]", omit_baseline(settings, dumped))


def is_own_path(name: str) -> bool:
    """Return whether a model name from a recipe is an existing local path, and not a bundled model's name."""
    return not find_shipped(name) and Path(name).expanduser().exists()
