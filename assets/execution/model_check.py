"""This module checks the models that jobs will load, before any of the jobs starts."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

from nextscale.assets.home.history.origins import find_origin
from nextscale.assets.home.project import Project
from nextscale.assets.job_asset import JobAsset
from nextscale.assets.partitions import SEPARATOR
from nextscale.infra.files import storage
from nextscale.jobs.common.fingerprints.places import as_compared
from nextscale.jobs.plan.preflight.model_checks import check_models


def check_models_of(project: Project, assets: Sequence[JobAsset], runs: bool) -> list[str]:
    """Check that the models that the assets' jobs will load are available and supported, and return warnings.

    If `runs` is true, the models are also pinned and downloaded. See `check_models` for the details.
    """
    home, recipe = project.home, project.recipe
    jobs = settings_of(project, assets)
    is_replaced = recipe.model.pretrained not in (None, recipe.model.text_tokenizer)
    return check_models(home, recipe, jobs, runs, is_replaced and _was_trained(project))


def _was_trained(project: Project) -> bool:
    """Return whether a stage of the recipe has begun training with the same base model and text tokenizer."""
    wanted, areas = (
        as_compared(project.recipe.model),
        (f"checkpoints/{name}" for name in project.recipe.stages),
    )
    for area in (storage.join(project.home, one) for one in areas):
        for name in storage.list_folders(area):
            origin = find_origin(project, storage.join(area, name))
            model = origin.settings.get("model", {}) if origin else {}
            if all(model.get(key) == wanted[key] for key in ("pretrained", "text_tokenizer")):
                return True
    return False


def settings_of(project: Project, assets: Sequence[JobAsset]) -> dict[str, Any]:
    """Return the settings of each asset's job by asset key, using the first level if the asset has levels."""
    return {
        asset.key: asset.settings(project.recipe, f"{SEPARATOR}{asset.levels[0]}" if asset.levels else None)
        for asset in assets
    }
