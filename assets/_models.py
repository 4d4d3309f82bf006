"""The check of all models before some assets are made."""

from __future__ import annotations

from collections.abc import Sequence

from nextscale.assets.job_asset import JobAsset
from nextscale.assets.partitions import SEPARATOR
from nextscale.assets.project import Project
from nextscale.jobs._model_checks import check_models


def check_models_of(project: Project, assets: Sequence[JobAsset], runs: bool) -> list[str]:
    """Check the models that the assets' jobs will load; see `check_models`."""
    jobs = {
        asset.key: asset.settings(project.recipe, f"{SEPARATOR}{asset.levels[0]}" if asset.levels else None)
        for asset in assets
    }
    return check_models(project.home, project.recipe, jobs, runs)
