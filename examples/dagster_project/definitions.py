"""A Dagster project with two recipes, and an asset, a job and an executor of its own.

    dagster dev -f definitions.py

docs/reference/scheduling.md explains it. Results go to `$EXAMPLE_HOMES`, or to `.nextscale` beside this file.
"""

import os
from pathlib import Path

import dagster as dg

import nextscale

HERE = Path(__file__).parent
HOMES = Path(os.environ.get("EXAMPLE_HOMES", HERE / ".nextscale"))
PROJECTS = {name: nextscale.Project(HERE / f"{name}.yaml", home=HOMES / name) for name in ("small", "large")}


@dg.asset(deps=[dg.AssetKey([name, "t2i", "filtered"]) for name in PROJECTS])
def kept_images() -> dg.MaterializeResult:
    """How many images each recipe keeps."""
    statuses = {name: project.catalogue("t2i/filtered")["status"] for name, project in PROJECTS.items()}
    return dg.MaterializeResult(
        metadata={name: column.to_pylist().count("kept") for name, column in statuses.items()}
    )


defs = dg.Definitions.merge(
    *(project.definitions(key_prefix=name) for name, project in PROJECTS.items()),
    dg.Definitions(
        assets=[kept_images],
        jobs=[dg.define_asset_job("report", [kept_images])],
        executor=dg.multiprocess_executor.configured({"max_concurrent": 2}, name="two_at_a_time"),
    ),
)
