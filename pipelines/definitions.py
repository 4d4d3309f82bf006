"""What Dagster loads: a recipe's assets, Dagster jobs over them, sensors and schedules.

The project comes from NEXTSCALE_HOME and NEXTSCALE_RECIPE. Importing this loads no torch, ray or cv2.
"""

from __future__ import annotations

import dagster as dg

from nextscale.assets.execution.build import build_assets
from nextscale.assets.execution.killed import living_executor
from nextscale.pipelines.automation import Load, discovery, nightly, packing
from nextscale.pipelines.bring_up_to_date import bring_up_to_date
from nextscale.pipelines.compare_packers import compare_packers
from nextscale.pipelines.jobs import asset_jobs
from nextscale.pipelines.project import project_from_environment


def build_definitions(load: Load) -> dg.Definitions:
    """Dagster's definitions of a project.

    Args:
        load: loads the project: once for the assets and Dagster jobs, and again at each tick of a sensor or
            schedule.
    """
    project = load()
    update = bring_up_to_date(project)
    return dg.Definitions(
        assets=build_assets(project),
        jobs=[*asset_jobs(project), update, compare_packers(project)],
        sensors=[discovery(load), packing(load, update)],
        schedules=[nightly(load, update)],
        executor=living_executor,
        metadata={
            "recipe": project.recipe.name,
            "home": project.home,
            "settings": dg.MetadataValue.json(project.recipe.model_dump(mode="json")),
        },
    )


defs = build_definitions(project_from_environment)
