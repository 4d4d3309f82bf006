"""This module stores the *fit*: the settings that were chosen automatically for a home's images and machine.

The files are `recipes/fit*.json` in the home.
"""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from pydantic import BaseModel, ValidationError

from nextscale.assets.home.history.recipes import recipe_names
from nextscale.infra import storage
from nextscale.infra.errors import UserError
from nextscale.infra.formats import require_json_format

FORMAT = 1


class Fit(BaseModel):
    """The automatically chosen overrides of a shipped recipe, and the reason for choosing them."""

    format: int = FORMAT
    pixels: int | None
    """The chosen side length of a square image in pixels, or None if the recipe runs unchanged."""
    reason: str
    parts: dict[str, dict[str, Any]] = {}
    """The recipe values that the fit sets, by dotted key, in named groups that apply whole or not at all."""

    def settings_of(self, parts: Iterable[str]) -> dict[str, Any]:
        """Return the overrides in the named groups as a single mapping from dotted keys to values."""
        return {key: value for part in parts for key, value in self.parts.get(part, {}).items()}


def find_fit(home: str, recipe: str = "folder") -> Fit | None:
    """Return the automatically chosen settings that a home stores for a shipped recipe, or None.

    Raises:
        UserError: the file is damaged, or a newer release wrote it.
    """
    uri = _uri(home, recipe)
    if (data := storage.find_bytes(uri)) is None:
        return None
    try:
        return Fit.model_validate_json(require_json_format(data, FORMAT, "the fit", uri))
    except ValidationError as error:
        raise UserError("the file is damaged", uri, "Remove it, and run once with --fit auto") from error


def store_fit(home: str, fit: Fit, recipe: str = "folder") -> None:
    """Save the automatically chosen settings for a shipped recipe in the home, unless they are unchanged."""
    uri, data = _uri(home, recipe), fit.model_dump_json(indent=1).encode()
    if storage.find_bytes(uri) != data:
        storage.publish_bytes(uri, data)


def has_run_without_fit(home: str, name: str) -> bool:
    """Return whether a home has ever run the shipped recipe `name`, even if another recipe replaced it.

    This is for homes without a stored fit, which must then have run the recipe without automatic settings.
    """
    # Before release 0.2.0, a home kept only its last recipe. Tokens at the level that `folder` uses show that
    # it ran earlier.
    tokens = storage.list_folders(storage.join(home, "tokens/t2i"))
    return name in recipe_names(home) or (name == "folder" and any(one.endswith("--256") for one in tokens))


def _uri(home: str, recipe: str) -> str:
    return storage.join(home, "recipes/fit.json" if recipe == "folder" else f"recipes/fit-{recipe}.json")
