"""The settings that were chosen for a home's images and machine, as `recipes/fit*.json`."""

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
    """Overrides of a shipped recipe, and why they were chosen."""

    format: int = FORMAT
    pixels: int | None
    """Per side of a square image; None if the recipe runs as it is written."""
    reason: str
    parts: dict[str, dict[str, Any]] = {}
    """Values by dotted key, in groups that only work together."""

    def settings_of(self, parts: Iterable[str]) -> dict[str, Any]:
        """The values of some parts."""
        return {key: value for part in parts for key, value in self.parts.get(part, {}).items()}


def find_fit(home: str, recipe: str = "folder") -> Fit | None:
    """A home's fit of a shipped recipe, if it has one.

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
    """Make a fit the home's own."""
    uri, data = _uri(home, recipe), fit.model_dump_json(indent=1).encode()
    if storage.find_bytes(uri) != data:
        storage.publish_bytes(uri, data)


def began_unfitted(home: str, name: str) -> bool:
    """Whether a home without a fit has run the shipped recipe of this name, perhaps before another one."""
    # Before 0.2.0, a home kept only its last recipe. Tokens at the level of `folder` show an earlier one.
    tokens = storage.list_folders(storage.join(home, "tokens/t2i"))
    return name in recipe_names(home) or (name == "folder" and any(one.endswith("--256") for one in tokens))


def _uri(home: str, recipe: str) -> str:
    return storage.join(home, "recipes/fit.json" if recipe == "folder" else f"recipes/fit-{recipe}.json")
