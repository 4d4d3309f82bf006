"""Resolve a recipe's key `include`, which takes a whole shipped recipe, or some of its keys.

Reading the included files and applying them are separate steps, so that a home can store the files. An
upgrade then changes only new homes.
"""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import Annotated, Any

from pydantic import Field

from nextscale.infra.config import yaml_model
from nextscale.infra.config.safe_yaml import copy_values
from nextscale.infra.errors import UserError
from nextscale.jobs.common.fingerprints.baseline import BASELINE

SHIPPED = Path(__file__).parents[2] / "pipelines" / "recipes"
"""The folder of the recipes that come with the package."""

KEY = "include"

Values = dict[str, Any]

Includes = str | dict[str, Annotated[list[str], Field(min_length=1)]]
"""The name of a shipped recipe to include as a whole, or the dotted keys to include by such a name."""


def list_shipped_files() -> dict[str, Path]:
    """Return the file of each recipe that comes with the package, by name and in alphabetical order."""
    files = (
        path for folder in ("", "shipped-models", "studies") for path in (SHIPPED / folder).glob("*.yaml")
    )
    return {path.stem: path for path in sorted(files, key=lambda path: path.name)}


def find_whole_include(text: str, path: str) -> str | None:
    """Return the name in a recipe's `include: NAME`, or None if it includes no whole recipe."""
    name = yaml_model._parse(text, path)[1].get(KEY)
    return name if isinstance(name, str) else None


def read_included(text: str, path: str, known: Mapping[str, str] | None = None) -> dict[str, str]:
    """Return the text of each shipped recipe that a recipe's text includes, directly or not, by name.

    Args:
        path: the recipe's path, for error messages.
        known: the texts to use instead of the installed files, by name.

    Raises:
        UserError: `include` is malformed, or names a recipe that is not shipped.
    """
    found: dict[str, str] = {}
    for name in _parse_includes(text, path):
        if (own := (known or {}).get(name)) is None:
            if name not in (files := list_shipped_files()):
                fix = f"Use one of {', '.join(files)}"
                raise UserError(f"no recipe {name!r} is shipped", _locate(text, path), fix)
            own = yaml_model._read(str(files[name]))
        found |= {name: own} | read_included(own, name, known)
    return found


def parse_with_includes(text: str, path: str, included: Mapping[str, str]) -> Values:
    """Parse a recipe's text, and replace its `include` by the included values.

    A key that the included recipe leaves at its default adds nothing. The result may be cached, so callers
    must not modify it.

    Args:
        included: the result of `read_included`.

    Raises:
        UserError: the text is not valid YAML, or an included key is unknown.
    """
    written = yaml_model._parse(text, path)[1]
    if KEY not in written:
        return written
    values: Values = {}
    for name, keys in _parse_includes(text, path).items():
        if name not in included:
            what, fix = (
                f"the home has no copy of the included recipe {name!r}",
                "Name the recipe with --recipe",
            )
            raise UserError(what, _locate(text, path), fix)
        theirs = parse_with_includes(included[name], name, included)
        for key in keys or theirs:
            value: Any = theirs
            for part in key.split("."):
                value = value.get(part, ...) if isinstance(value, dict) else ...
            if value is not ...:
                yaml_model._set(values, key, copy_values(value))
            elif not any(key.rpartition(".")[2] in fields for fields in BASELINE.values()):
                fix = "Check its spelling"
                raise UserError(f"the recipe {name} does not set {key!r}", _locate(text, path), fix)
    overridden: Values = _override(values, {key: one for key, one in written.items() if key != KEY})
    return overridden


def parse_recipe(text: str, path: str) -> Values:
    """Parse a recipe's text with the values that it includes from the installed recipes.

    Raises:
        UserError: as in `read_included` and `parse_with_includes`.
    """
    return parse_with_includes(text, path, read_included(text, path))


def locate_key(text: str, path: str, included: Mapping[str, str], key: str) -> str:
    """Return `path:line` of a dotted key in a recipe's text, or in the included recipe that sets the key.

    Args:
        included: the result of `read_included`.
    """
    node = yaml_model._parse(text, path)[0]
    if not yaml_model._is_written(node, [*key.split(".")]):
        # A later include overrides an earlier one.
        for name, keys in reversed(_parse_includes(text, path).items()):
            if name in included and any(f"{key}.".startswith(f"{one}.") for one in keys):
                return locate_key(included[name], f"{name}.yaml", included, key)
    return f"{path}:{yaml_model._line(node, [*key.split('.')])}"


def _override(included: Any, own: Any) -> Any:
    """Merge a file's own values into the included values. A section of another `kind` replaces the whole."""
    if not (isinstance(included, dict) and isinstance(own, dict)):
        return own
    if "kind" in own and own["kind"] != included.get("kind"):
        return own
    return included | {key: _override(included.get(key), value) for key, value in own.items()}


def _parse_includes(text: str, path: str) -> dict[str, list[str]]:
    """Return the included keys by the name of their recipe. An empty list stands for all keys."""
    if name := find_whole_include(text, path):
        return {name: []}
    if (includes := yaml_model._parse(text, path)[1].get(KEY)) is None:
        return {}
    if not isinstance(includes, dict) or not all(
        isinstance(keys, list) and keys and all(isinstance(key, str) for key in keys)
        for keys in includes.values()
    ):
        what = "include must name a shipped recipe, or list keys for each"
        fix = "Write it as in `include: nextflow` or `include: {unified-scratch: [curation, vlm]}`"
        raise UserError(what, _locate(text, path), fix)
    return includes


def _locate(text: str, path: str) -> str:
    return f"{path}:{yaml_model._line(yaml_model._parse(text, path)[0], [KEY])}"
