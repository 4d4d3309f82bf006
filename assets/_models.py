"""The check of all models before some assets are made."""

from __future__ import annotations

from collections.abc import Sequence
from pathlib import PurePath

import yaml

from nextscale.assets._history.recipes import CURRENT
from nextscale.assets.job_asset import JobAsset
from nextscale.assets.partitions import SEPARATOR
from nextscale.assets.project import Project
from nextscale.infra import storage
from nextscale.infra._yaml import load_stored
from nextscale.jobs._model_checks import check_models


def check_models_of(project: Project, assets: Sequence[JobAsset], runs: bool) -> list[str]:
    """Check the models that the assets' jobs will load; see `check_models`."""
    jobs = {
        asset.key: asset.settings(project.recipe, f"{SEPARATOR}{asset.levels[0]}" if asset.levels else None)
        for asset in assets
    }
    return check_models(project.home, project.recipe, jobs, runs, _was_trained(project))


def _was_trained(project: Project) -> bool:
    """Whether a stage has begun with the pretrained model and the text tokenizer that the recipe names."""
    recipe, stored = project.recipe, storage.find_bytes(storage.join(project.home, CURRENT))
    if not (recipe.model.pretrained and stored):
        return False
    try:
        before = load_stored(stored)["model"]
        # By their last part, because the home may have moved with them.
        is_same = all(
            PurePath(before[key]).name == PurePath(getattr(recipe.model, key)).name
            for key in ("pretrained", "text_tokenizer")
        )
    except (yaml.YAMLError, KeyError, TypeError):
        return False
    begun = storage.list_folders(storage.join(project.home, "checkpoints"))
    return is_same and any(stage in begun for stage in recipe.stages)
