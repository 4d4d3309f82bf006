"""The recipe file of a legacy home. It is kept unchanged, because the home's outputs are found from it."""

import re

LEGACY_RECIPE = "recipes/0.1.0.yaml"
"""The path below the home at which the legacy recipe is kept once another recipe has replaced it."""


def is_legacy_recipe(stored: bytes) -> bool:
    """Return whether the content of a stored recipe file is that of a legacy home."""
    # Every release stores all keys, and release 0.1.0 had no `device`.
    return bool(re.search(rb"^ray_address:", stored, re.M)) and not re.search(rb"^device:", stored, re.M)
