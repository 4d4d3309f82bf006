"""Homes of release 0.1.0, whose fingerprints cover other settings than today's.

`fingerprints` finds the outputs of the recipe that such a home stored. `adoption` decides which of them stand
for today's assets.
"""

import re

VERSION = "0.1.0"
"""In place of a job's version, for everything that this release made."""

KEPT_RECIPE = "recipes/0.1.0.yaml"
"""Where the release's recipe stays once another has replaced it."""


def is_old_recipe(stored: bytes) -> bool:
    """Whether release 0.1.0 stored a recipe: every release stores all keys, and this one had no `device`."""
    return bool(re.search(rb"^ray_address:", stored, re.M)) and not re.search(rb"^device:", stored, re.M)
