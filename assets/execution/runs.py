"""Execute a Dagster run in this process, so that the UI shows it like one that was started there."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import dagster as dg

from nextscale.assets.execution.canceling import canceling_on_request
from nextscale.assets.execution.dagster_internals import with_code_location
from nextscale.assets.execution.history_connections import reuse_history_connections
from nextscale.assets.execution.killed import living

LOCATION = "nextscale.pipelines.definitions"
"""The name of a home's own Dagster code location. Dagster's records of runs and sensors refer to it."""

_LAUNCHER_TAGS = ("dagster/sensor_name", "dagster/schedule_name")
"""The run tags from which Dagster's UI shows what launched a run. Without them, it shows "Manual"."""

_BUILDS_TAG = "builds"
"""The run tag that names a run's assets. It tells apart runs that build different parts of one job."""

_QUIET = {"loggers": {"console": {"config": {"log_level": "CRITICAL"}}}}


def execute(
    graph: Any,
    name: str,
    keys: Sequence[dg.AssetKey],
    partition: str | None,
    instance: dg.DagsterInstance,
    run_id: str,
    parent: dg.DagsterRun | None = None,
) -> None:
    """Materialise the assets `keys` in one in-process run of the Dagster job `name`, bypassing the queue.

    An exception in a step is raised to the caller. `graph` comes from `Definitions.resolve_asset_graph()`.
    The run is listed under the code location of the run `parent`, or else under `LOCATION`. It is also
    attributed to the sensor or schedule that launched `parent`.
    """
    tags = {name: parent.tags[name] for name in _LAUNCHER_TAGS if parent and name in parent.tags}
    tags[_BUILDS_TAG] = _summarize_assets(keys)
    place = LOCATION, "__repository__"
    if parent and parent.remote_job_origin:
        origin = parent.remote_job_origin.repository_origin
        place = origin.code_location_origin.location_name, origin.repository_name
    with (
        reuse_history_connections(),
        living(instance, run_id),
        canceling_on_request(instance, run_id, parent),
    ):
        dg.define_asset_job(name, keys).resolve(graph).execute_in_process(
            _QUIET,
            with_code_location(instance, *place, name),
            partition,
            # Without this selection, "Re-execute" would build all assets of the Dagster job.
            asset_selection=keys,
            run_id=run_id,
            tags=tags,
        )


def _summarize_assets(keys: Sequence[dg.AssetKey]) -> str:
    """Name one or two assets, or else the first and the last, so that the text fits in the list of runs."""
    names = [key.to_user_string() for key in keys]
    return ", ".join(names) if len(names) <= 2 else f"{names[0]} to {names[-1]}"
