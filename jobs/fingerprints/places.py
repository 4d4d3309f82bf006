"""Paths in a recipe, and settings in a comparable form: by the content of a path, not by its location.

The listing of a source already says what its folder holds, so the folder itself is left out. Local weights
and text tokenizers are represented by a checksum of their files, those on a hub by their name, and plug-ins
by their source or version.
"""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Any, TypeVar, cast

from pydantic import BaseModel

from nextscale.infra.checksums import checksum
from nextscale.infra.manifest import digest
from nextscale.infra.plugins.settings import map_plugins
from nextscale.infra.section import Weights
from nextscale.jobs.fingerprints.new_settings import without_new_defaults
from nextscale.jobs.fingerprints.shipped_models import find_shipped, is_shipped_model
from nextscale.jobs.sources.settings import Listed

T = TypeVar("T")

BUILTIN = "builtin/"
"""The prefix of the parts of the first shipped model."""

_LOCAL = "local-dir:"
"""The prefix of local paths in open_clip."""


def map_places(settings: T, source: Callable[[str], str], weights: Callable[[str], str]) -> T:
    """The same settings with other paths.

    Args:
        settings: a section of a recipe, or a job's settings; nested sections are changed, too.
        source: maps the URI of a source to another.
        weights: maps a name of weights to another; some are names on a hub, not paths.
    """
    if isinstance(settings, dict):
        return cast(T, {name: map_places(value, source, weights) for name, value in settings.items()})
    if not isinstance(settings, BaseModel):
        return settings
    found = {
        name: map_places(getattr(settings, name), source, weights) for name in type(settings).model_fields
    }
    for name, field in type(settings).model_fields.items():
        if any(isinstance(mark, Weights) for mark in field.metadata) and found[name] is not None:
            prefix = _LOCAL if found[name].startswith(_LOCAL) else ""
            found[name] = prefix + weights(found[name].removeprefix(prefix))
    if isinstance(settings, Listed):
        found["uri"] = source(settings.uri)
    # Only what changes, so that `model_fields_set` still tells what the recipe left out.
    return settings.model_copy(
        update={name: new for name, new in found.items() if new != getattr(settings, name)}
    )


def as_compared(settings: BaseModel, exclude: dict[str, Any] | None = None) -> dict[str, Any]:
    """Settings as JSON values that stay the same when files are moved, and change when their content does.

    Settings that were added after release 0.1.1 are left out while they have their default.

    Args:
        settings: a section of a recipe, or a job's settings.
        exclude: fields to ignore, as in pydantic's `exclude`.
    """
    settings = map_plugins(settings, lambda plugin: plugin.as_compared())
    dumped = map_places(settings, lambda _: "", content_of).model_dump(mode="json", exclude=exclude)
    return cast("dict[str, Any]", without_new_defaults(settings, dumped))


def find_weights(name: str) -> Path:
    """Where weights are, if they are local. Those named like `builtin/joint` come with this package."""
    return (find_shipped(name) if "/" in name else None) or Path(name).expanduser()


def is_own_path(name: str) -> bool:
    """Whether weights are named by a path that exists, and not by the name of a shipped model."""
    return not find_shipped(name) and Path(name).expanduser().exists()


def content_of(name: str) -> str:
    """A checksum of the files at a local path; the name itself if there are none."""
    place = find_weights(name)
    if is_shipped_model(name) or not place.exists():
        return name.partition("@@")[0]  # without the commit that a job is told: see `hub.PIN`
    below = sorted(file.relative_to(place) for file in place.rglob("*")) if place.is_dir() else [Path()]
    # Tools that download weights keep timestamps and locks in hidden folders next to them.
    shown = [path for path in below if not any(part.startswith(".") for part in path.parts)]
    files = [path for path in shown if (place / path).is_file()]
    return digest([(path.as_posix(), checksum(place / path)) for path in files])[:16]
