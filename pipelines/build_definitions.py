"""Collect a recipe's assets, Dagster jobs, sensors and schedules into one `Definitions` object."""

from __future__ import annotations

import dagster as dg

from nextscale.assets.execution.build import build_assets
from nextscale.assets.planner.staleness_check import build_staleness_checks
from nextscale.pipelines.automation import Load, discovery, nightly, packing
from nextscale.pipelines.bring_up_to_date import bring_up_to_date
from nextscale.pipelines.compare_packers import compare_packers
from nextscale.pipelines.jobs import asset_jobs
from nextscale.pipelines.staleness_sensor import build_staleness_sensor, name_current_model


def build_definitions(load: Load) -> dg.Definitions:
    """Build the Dagster definitions of a project: its assets, checks, jobs, sensors and schedule.

    They set no global executor, resource or logger, so they can be merged with other definitions.

    Args:
        load: a function that loads the project. It is called once for the assets and Dagster jobs, and again
            at each tick of a sensor or schedule.
    """
    project = load()
    names, update = project.namespace, bring_up_to_date(project)
    return dg.Definitions(
        assets=build_assets(project),
        asset_checks=[build_staleness_checks(project, load, name_current_model)],
        jobs=[*asset_jobs(project), update, compare_packers(project)],
        sensors=[discovery(load, names), packing(load, update, names), build_staleness_sensor(load, names)],
        schedules=[nightly(load, update, names, project.recipe.nightly)],
        metadata={
            names.name("recipe"): project.recipe.name,
            names.name("home"): project.home,
            names.name("settings"): dg.MetadataValue.json(project.recipe.model_dump(mode="json")),
        },
    )
