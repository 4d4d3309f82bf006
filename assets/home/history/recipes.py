"""This module stores a home's current recipe, and archives every earlier recipe under `recipes/history/`."""

from __future__ import annotations

import hashlib
import json
import re
from typing import Any

import yaml

from nextscale import __version__
from nextscale.assets.home.history.moved_paths import follow_move
from nextscale.assets.home.home_file import mark_home
from nextscale.infra.config.safe_yaml import dump, load_stored
from nextscale.infra.config.section import Section
from nextscale.infra.files import storage
from nextscale.infra.outputs.formats import NewerFormatError, require_format
from nextscale.infra.outputs.manifest import digest
from nextscale.jobs.common.fingerprints.baseline import AT_BASELINE, omit_baseline
from nextscale.jobs.recipe import FORMAT, Recipe

CURRENT = "recipes/current.yaml"
HISTORY = "recipes/history"
LOCATION = "recipes/home"
"""The file that records where the home was when its recipe was written.

If the home has moved since then, paths in the recipe may have moved with it.
"""

_FITTED = frozenset({"gradient_checkpointing", "zero_stage", "pictures_per_batch"})
"""The recipe keys that are chosen automatically to fit the GPUs if they are unset.

Their declared defaults apply only on CPUs.
"""

_LINE_BREAKS = re.compile("[\x85\u2028\u2029]")
_FORMAT = re.compile(rb"^format: (\d{1,9})$", re.MULTILINE)
_WRITER = re.compile(rb"# Stored by nextscale (\d+(?:\.\d+)*)")


def dump_recipe(recipe: Recipe) -> dict[str, Any]:
    """Return a recipe's JSON values with all keys, except the unset keys that are chosen to fit the GPUs."""
    return recipe.model_dump(mode="json", exclude=_unset_gpu_keys(recipe))


def recipe_bytes(recipe: Recipe) -> bytes:
    """Serialise a recipe as the YAML file that a home stores."""
    return f"# Stored by nextscale {__version__}\n{_as_yaml(dump_recipe(recipe))}".encode()


def _unset_gpu_keys(node: Any) -> dict[str, Any]:
    """Return the unset keys of a recipe section that are chosen automatically to fit the GPUs.

    The keys are found at any depth, and returned in the format of pydantic's `exclude`.
    """
    parts = dict(node) if isinstance(node, Section | dict) else {}
    unset = _FITTED & parts.keys() - node.model_fields_set if isinstance(node, Section) else ()
    return {key: found for key, part in parts.items() if (found := key in unset or _unset_gpu_keys(part))}


def _as_yaml(values: Any) -> str:
    # YAML reads Unicode's own line breaks as spaces, unless they are escaped.
    readable = not _LINE_BREAKS.search(json.dumps(values, ensure_ascii=False))
    return dump(values, allow_unicode=readable)


def replace_current(home: str, recipe: Recipe) -> None:
    """Store a recipe as the home's current recipe, and archive the previous file even if it is unreadable."""
    before = storage.find_bytes(storage.join(home, CURRENT)) or b""
    mark_home(home)
    if before and not ((known := parse_stored(before)) and is_archived(home, known)):
        storage.publish_bytes(archived_uri(home, hashlib.sha256(before).hexdigest()[:16]), before)
    storage.publish_bytes(storage.join(home, CURRENT), recipe_bytes(recipe))


def require_not_newer(uri: str) -> None:
    """Raise an error if a newer release wrote the stored recipe at `uri`.

    Raises:
        NewerFormatError: the file states a newer format or release.
    """
    stored = storage.find_bytes(uri) or b""
    if stated := _FORMAT.search(stored):
        require_format(int(stated[1]), FORMAT, "the recipe", uri)
    found = _WRITER.match(stored)
    if found and _parse_version(found[1].decode()) > _parse_version(__version__):
        what = f"nextscale {found[1].decode()} stored this recipe, which {__version__} cannot read"
        raise NewerFormatError(what, uri, "Upgrade nextscale")


def recipe_id(recipe: Recipe) -> str:
    """Return the hash of 16 hex digits that identifies a recipe in the home's history."""
    values = recipe.model_dump(mode="json", exclude={"forgotten"})
    # Sections are kept, and the JSON text is hashed, because the order of stages and topics matters.
    values = omit_baseline(
        recipe, values, lambda section, name: isinstance(getattr(section, name), Section | dict)
    )
    return digest(json.dumps(values))[:16]


def is_archived(home: str, recipe: Recipe) -> bool:
    """Return whether a recipe is already stored in the home's history."""
    return storage.exists(archived_uri(home, recipe_id(recipe)))


def archive(home: str, recipe: Recipe, name: str | None = None) -> None:
    """Add a recipe to the home's history, under its own id unless `name` gives another.

    The home's location is saved first, so that the recipe's paths can be updated if the home moves.
    """
    uri = archived_uri(home, name or recipe_id(recipe))
    mark_home(home)
    storage.publish_bytes(f"{uri}.home", home.encode())
    storage.publish_bytes(uri, recipe_bytes(recipe))


def archived_uri(home: str, name: str) -> str:
    """Return the URI of the file in the home's history for the recipe with the id `name`."""
    return storage.join(home, HISTORY, f"{name}.yaml")


def read_archived(home: str, name: str) -> Recipe | None:
    """Load the archived recipe with the id `name`, or return None if it is missing or no longer valid.

    If the home has moved, the recipe's paths are updated.

    Raises:
        NewerFormatError: a newer release stored the recipe.
    """
    uri = archived_uri(home, name)
    recipe = parse_stored(storage.find_bytes(uri) or b"")
    if recipe is None:
        require_not_newer(uri)
        return None
    return follow_move(recipe, (storage.find_bytes(f"{uri}.home") or home.encode()).decode(), home)


def parse_stored(stored: bytes) -> Recipe | None:
    """Parse the content of a stored recipe's file, or return None if it is not a valid recipe."""
    try:
        return Recipe.model_validate(load_stored(stored), context=AT_BASELINE.context)
    except ValueError, yaml.YAMLError:
        return None


def _parse_version(version: str) -> list[int]:
    return [int(number) for number in re.findall(r"\d+", version)[:3]]
