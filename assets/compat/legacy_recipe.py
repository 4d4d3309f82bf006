"""This module recognises the recipe file of a legacy home, which release 0.1.0 wrote.

The file is kept unchanged, because it is needed to locate the home's outputs.
"""

import re

LEGACY_RECIPE = "recipes/0.1.0.yaml"
"""The path below the home at which the legacy recipe is kept once another recipe has replaced it."""


def is_legacy_recipe(stored: bytes) -> bool:
    """Return whether release 0.1.0 wrote a stored recipe file, given the file's content."""
    # Every release stores all keys, and release 0.1.0 had no `device`.
    return bool(re.search(rb"^ray_address:", stored, re.M)) and not re.search(rb"^device:", stored, re.M)
