"""This module finds the assets in which a trial differs from the home's recipe.

A *trial*, or experiment, runs with other settings than the home's recipe, and leaves that recipe as it is.
Dagster's records of these assets get a tag, so that they do not make the home's own outputs stale.
"""

from __future__ import annotations

from dataclasses import replace

from nextscale.assets.graph import job_assets
from nextscale.assets.home.project import Project
from nextscale.jobs.discovery.discover import raw_asset
from nextscale.jobs.recipe import Recipe


def mark_trial_assets(project: Project, home_recipe: Recipe) -> Project:
    """Return the project with `trial_assets` set to the assets with other settings or inputs."""
    tried, own = project.recipe, replace(project, recipe=home_recipe).recipe
    versions, sources = {one.key: one.code_version(own) for one in job_assets(own)}, own.sources.given()
    changed = {
        raw_asset(family) for family, one in tried.sources.given().items() if one != sources.get(family)
    }
    for asset in job_assets(tried):
        if asset.code_version(tried) != versions.get(asset.key) or not changed.isdisjoint(asset.inputs):
            changed.add(asset.key)
    return replace(project, trial_assets=frozenset(changed))
