"""Find the shipped recipes that earlier releases kept directly in `pipelines/recipes/`."""

from __future__ import annotations

import os
from pathlib import Path

RECIPE_FOLDERS = ("shipped-models", "studies")
"""The subfolders of `pipelines/recipes/` whose recipes can be run by name."""


def follow_recipe_move(path: str) -> str:
    """Return the current path of a shipped recipe that has moved. Any other path is returned unchanged."""
    old = Path(os.path.abspath(path))
    if old.parent.parts[-2:] != ("pipelines", "recipes") or os.path.exists(old):
        return path
    moved = (str(old.parent / folder / old.name) for folder in RECIPE_FOLDERS)
    return next(filter(os.path.isfile, moved), path)
