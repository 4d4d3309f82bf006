"""This module detects whether a home has already trained a pretrained model with a given text tokenizer.

Before release 0.2.0, the shipped recipes gave every pretrained model the built-in text tokenizer. That
combination is refused now, except in a home that has already trained with it.
"""

from __future__ import annotations

import json
from pathlib import PurePath

import yaml

from nextscale.assets.home.history.recipes import CURRENT
from nextscale.infra.config.safe_yaml import load_stored
from nextscale.infra.files import storage
from nextscale.jobs.common.fingerprints.places import as_compared
from nextscale.jobs.common.recipe import Recipe

_KEYS = ("pretrained", "text_tokenizer")


def was_trained(home: str, recipe: Recipe) -> bool:
    """Return whether a stage of the recipe has begun training with the same base model and text tokenizer."""
    begun = [
        name for name in storage.list_folders(storage.join(home, "checkpoints")) if name in recipe.stages
    ]
    folders = (storage.join(home, "recipes/outputs/checkpoints", name) for name in begun)
    try:
        if origins := [
            file for folder in folders if storage.is_there(folder) for file in storage.list_files(folder)
        ]:
            wanted = as_compared(recipe.model)
            models = (json.loads(storage.read_bytes(file.uri))["settings"]["model"] for file in origins)
            return any(all(model[key] == wanted[key] for key in _KEYS) for model in models)
        # Until a current release writes to it, an old home has only its recipe. The paths in it may have
        # moved, so only their last parts are compared.
        stored = load_stored(storage.find_bytes(storage.join(home, CURRENT)) or b"")["model"]
        return bool(begun) and all(
            PurePath(stored[key]).name == PurePath(getattr(recipe.model, key)).name for key in _KEYS
        )
    except (yaml.YAMLError, ValueError, KeyError, TypeError):
        return False
