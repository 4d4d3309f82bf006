"""This module finds the missing and stale outputs, and builds each when its inputs are finished.

`run_graph.py` groups the outputs into Dagster runs, and `ready_runs.py` executes these runs.
"""

from __future__ import annotations

from collections.abc import Collection, Container, Iterator

import dagster as dg

from nextscale.assets.checks.missing_captions import require_captions
from nextscale.assets.execution.dagster_internals import freeze_partitions
from nextscale.assets.execution.killed import end_killed_runs
from nextscale.assets.execution.sources import report_drops
from nextscale.assets.graph import families_read, job_assets
from nextscale.assets.home.dagster_records import InstanceRecords
from nextscale.assets.home.locate import find_drops
from nextscale.assets.home.pinned_listings import pin_listings
from nextscale.assets.home.project import Project
from nextscale.assets.partitions import Drops
from nextscale.assets.planner.ready_runs import ReadyRuns
from nextscale.assets.planner.status import StageStatus as StageStatus
from nextscale.assets.planner.status import all_statuses
from nextscale.assets.selection import select
from nextscale.assets.stage_result import StageResult as StageResult
from nextscale.infra.outputs.document import Family


def materialize_stale(
    project: Project,
    instance: dg.DagsterInstance,
    selection: str | None = None,
    drops: Drops | None = None,
    *,
    wanted: Container[str] = (),
    parent: dg.DagsterRun | None = None,
) -> Iterator[StageResult]:
    """Build the selected outputs that are missing or stale, with independent outputs side by side.

    The required sources are discovered first, unless `drops` is given or the project has pinned listings. All
    outputs are built from the pinned listings, or else from the listings at the start.

    Args:
        wanted: the keys of stages that must keep a record, even if no training needs them.
        parent: the run that calls this function. The new runs are listed under its code location.

    Yields:
        The result of each output when its run ends. Fresh outputs are included, and marked as reused.

    Raises:
        UserError: a job or a check reports a problem that the user has to fix. This includes the checks of
            inputs that are not selected. Outputs that were already built are kept, and drops that do not
            depend on a failed drop are finished first.
    """
    everything = job_assets(project.recipe)
    assets = select(everything, selection)
    end_killed_runs(instance)
    project, instance, drops = _pin_drops(project, instance, drops, families_read(everything, assets))
    if any(asset.key == "t2i/captioned" for asset in assets):
        require_captions(project.recipe, project.home)
    yield from ReadyRuns(project, instance, selection, drops, wanted, parent).build()


def statuses(project: Project, instance: dg.DagsterInstance) -> list[StageStatus]:
    """Return the state of every output of a project, in dependency order. This writes nothing."""
    return all_statuses(project, InstanceRecords(project, instance))


def _pin_drops(
    project: Project, instance: dg.DagsterInstance, drops: Drops | None, families: Collection[Family]
) -> tuple[Project, dg.DagsterInstance, Drops]:
    """Fix the drops that a run works on, so that later discoveries cannot change them.

    The families' sources are discovered first, unless the drops are given or already pinned.

    Returns:
        The project with pinned listings, a view of the instance with their partitions, and the drops.
    """
    if not drops and project.listings is None:
        report_drops(project, instance, families)
    project = pin_listings(project)
    pinned = find_drops(project, instance)
    partitions = {project.namespace.drops(family): keys for family, keys in pinned.items()}
    return project, freeze_partitions(instance, partitions), drops or pinned
