"""This module finds the missing and stale outputs, and builds them in dependency order.

Consecutive assets that share a partition are built in one Dagster run.
"""

from __future__ import annotations

import uuid
from collections.abc import Collection, Container, Iterator
from functools import cache
from itertools import groupby

import dagster as dg

from nextscale.assets.checks.kept_records import (
    KEEPS_RECORDS,
    explain_empty,
    is_derived,
    is_needed,
    outputs_if_all_empty,
)
from nextscale.assets.checks.missing_captions import require_captions
from nextscale.assets.compat.legacy_outputs import can_be_checked
from nextscale.assets.execution.build import REUSED, _build_assets, run_checks
from nextscale.assets.execution.dagster_internals import freeze_partitions
from nextscale.assets.execution.killed import end_killed_runs
from nextscale.assets.execution.runs import execute
from nextscale.assets.execution.sources import report_drops
from nextscale.assets.graph import families_read, job_assets
from nextscale.assets.home.checked_output import build_checked_output
from nextscale.assets.home.dagster_records import CHECKS_TAG, InstanceRecords, Records
from nextscale.assets.home.images.restoring import find_unreadable_tars
from nextscale.assets.home.incomplete_outputs import is_incomplete
from nextscale.assets.home.locate import Locator, Place, current_drops, describe, find_drops
from nextscale.assets.home.pinned_listings import pin_listings
from nextscale.assets.home.project import Project
from nextscale.assets.job_asset import JobAsset
from nextscale.assets.partitions import Drops, partition_keys
from nextscale.assets.planner.captionless import drop_captionless
from nextscale.assets.planner.grouping import grouped, job_name_for_run
from nextscale.assets.planner.status import StageStatus as StageStatus
from nextscale.assets.planner.status import State as State
from nextscale.assets.planner.status import all_statuses, status_of
from nextscale.assets.selection import select
from nextscale.assets.stage_result import StageResult as StageResult
from nextscale.infra.errors import UserError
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
    """Build the selected outputs that are missing or stale, in this process and in dependency order.

    The required sources are discovered first, unless `drops` is given or the project has pinned listings. All
    outputs are built from the pinned listings, or else from the listings at the start.

    Args:
        wanted: the keys of stages that must keep a record, even if no training needs them.
        parent: the run that calls this function. The new runs are listed under its code location.

    Yields:
        The result of each output when its run ends. Fresh outputs are included, and marked as reused.

    Raises:
        UserError: a job or a check reports a problem that the user has to fix. This includes the checks of
            inputs that are not selected. Outputs that were already built are kept.
    """
    everything = job_assets(project.recipe)
    assets = select(everything, selection)
    needed = select(everything, selection, upstream=True)
    jobs = {asset.key: name for name, members in grouped(everything).items() for asset in members}
    end_killed_runs(instance)
    project, instance, drops = _pin_drops(project, instance, drops, families_read(everything, assets))
    # The definitions are built only if an output is stale.
    definitions = cache(lambda: dg.Definitions(_build_assets(project, needed)))
    records = InstanceRecords(project, instance)
    locator = Locator(project, records.drops())
    locator.read_ahead(assets)
    # Clear the cached output locations once, if anything is stale, because somebody may have deleted those
    # outputs.
    forget = cache(locator.forget)
    if any(asset.key == "t2i/captioned" for asset in assets):
        require_captions(project.recipe, project.home)
    # Consecutive assets with the same partitioning are built in one run for each partition and Dagster job.
    groups = groupby(assets, key=lambda asset: (asset.partitioning, asset.family, asset.levels))
    for (kind, family, levels), neighbours in groups:
        members = drop_captionless(list(neighbours), everything, locator, drops["t2i"])
        partitions = partition_keys(kind, levels, drops[family])
        for partition in partitions:
            usable = _find_usable(records, locator, members, partition)
            stale = [asset for asset in members if not usable[asset.key]]
            for asset in members:
                if usable[asset.key]:
                    place = locator.place(asset.key, partition)
                    assert place.manifest is not None
                    place.freeze(project.home)
                    counts = place.manifest.counts
                    yield StageResult(asset.key, partition, counts, 0.0, True, place.folder)
            _refuse_failed_inputs(stale, partition, records, locator)
            # Check the launcher now, before curation spends hours on data that cannot be trained on.
            if stale:
                later = assets[assets.index(stale[0]) :]
                project.launcher.require_ready(project.home, any(asset.resources.gpus for asset in later))
                forget()
            for job, together in groupby(stale, key=lambda asset: jobs[asset.key]):
                yield from _materialize(
                    job, list(together), partition, project, instance, definitions(), parent
                )
                locator = Locator(project, records.drops(), recall=True)
        for asset in members:
            # Check again that derived stages keep records. Their stored verdicts may come from a run in which
            # no training needed them.
            is_mixed = (
                KEEPS_RECORDS in asset.checks
                and is_derived(asset, project.recipe)
                and is_needed(asset, project.recipe)
            )
            if partitions and (is_mixed or asset.key in wanted):
                _refuse_empty(locator.place(asset.key, partitions[-1]), locator)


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


def _find_usable(
    records: Records, locator: Locator, assets: list[JobAsset], partition: str | None
) -> dict[str, bool]:
    """Return whether each asset's output can be reused without a step, by asset key.

    The assets must be in dependency order.
    """
    usable, repeated = {}, set[str]()
    for asset in assets:
        place = locator.find(asset.key, partition)
        # An incomplete output is built again in place, which may change the outputs after it.
        if (
            place and (is_incomplete(place.manifest) or find_unreadable_tars(place))
        ) or not repeated.isdisjoint(asset.inputs):
            repeated.add(asset.key)
        usable[asset.key] = (
            asset.key not in repeated and status_of(records, locator, asset, partition).is_usable
        )
    return usable


def _materialize(
    job: str,
    assets: list[JobAsset],
    partition: str | None,
    project: Project,
    instance: dg.DagsterInstance,
    definitions: dg.Definitions,
    parent: dg.DagsterRun | None,
) -> Iterator[StageResult]:
    """Build assets in one Dagster run, and yield their results.

    If the run fails, the results of its finished outputs are yielded before the error is raised.
    """
    run_id = str(uuid.uuid4())
    name, keys = (
        project.namespace.name(job_name_for_run(job, assets)),
        [project.namespace.key(asset.key) for asset in assets],
    )
    failure: BaseException | None = None
    try:
        execute(definitions.resolve_asset_graph(), name, keys, partition, instance, run_id, parent)
    except Exception as error:
        failure = error
    yield from _read_run_results(assets, partition, project, instance, run_id)
    if failure is not None:
        raise _explain(failure, assets, partition, project, instance) from failure


def _refuse_failed_inputs(
    assets: list[JobAsset], partition: str | None, records: Records, locator: Locator
) -> None:
    """Raise an error if an input of the assets has failed a blocking check, even if it is not selected.

    Dagster itself enforces blocking checks only within one run.

    Raises:
        UserError: a check of an input failed, and still fails.
    """
    members = {asset.key for asset in assets}
    for asset in assets:
        for made, part in locator.read_by(asset, partition):
            if made.key in members or status_of(records, locator, made, part).state != "failed":
                continue
            if error := _failed_check(locator.place(made.key, part), locator.project):
                raise error


def _refuse_empty(place: Place, locator: Locator) -> None:
    """Raise an error if the asset of a finished output keeps no record in any drop.

    Raises:
        UserError: all drops are empty. The message names the responsible stage, which may be an earlier one.
    """
    while KEEPS_RECORDS in place.asset.checks and place.manifest and can_be_checked(place):
        if not (
            outputs := outputs_if_all_empty(build_checked_output(place, place.manifest, locator.project))
        ):
            return
        if why := explain_empty(outputs):
            raise _check_error(KEEPS_RECORDS.name, why, place)
        made, partition = locator.read_by(place.asset, place.partition)[0]
        place = locator.place(made.key, partition)


def _read_run_results(
    assets: list[JobAsset], partition: str | None, project: Project, instance: dg.DagsterInstance, run_id: str
) -> Iterator[StageResult]:
    """Yield the results of the outputs that a run materialised, stopping at the first failure."""
    if not instance.has_run(run_id):
        return
    steps = {stats.step_key: stats for stats in instance.get_run_step_stats(run_id)}
    # Read this run's own events, and not the asset's latest materialisation. Another run may have reused the
    # output in the meantime.
    logs = instance.all_logs(run_id, of_type=dg.DagsterEventType.ASSET_MATERIALIZATION)
    events = {event.asset_key: event for entry in logs if (event := entry.asset_materialization)}
    locator = Locator(project, current_drops(instance, project.namespace), recall=True)
    for asset in assets:
        key = project.namespace.key(asset.key)
        event, stats = events.get(key), steps.get(key.to_python_identifier())
        if event is None or stats is None or (event.tags or {}).get(CHECKS_TAG) != "passed":
            return
        place = locator.place(asset.key, partition)
        if place.manifest is None or not stats.end_time or not stats.start_time:
            return
        reused = bool(event.metadata[REUSED].value)
        seconds = stats.end_time - stats.start_time
        yield StageResult(asset.key, partition, place.manifest.counts, seconds, reused, place.folder)


def _explain(
    error: BaseException,
    assets: list[JobAsset],
    partition: str | None,
    project: Project,
    instance: dg.DagsterInstance,
) -> BaseException:
    """Return the error to show for a failed run: the job's own error, a failed check, or else `error`."""
    if isinstance(error.__cause__, UserError):
        return error.__cause__
    if not isinstance(error, dg.DagsterError):
        return error
    locator = Locator(project, current_drops(instance, project.namespace))
    for asset in assets:
        place = locator.find(asset.key, partition)
        if place is None or place.manifest is None:
            return error
        if found := _failed_check(place, project):
            return found
    return error


def _failed_check(place: Place, project: Project) -> UserError | None:
    """Run an output's checks, and return the first blocking failure as an error, or None if there is none."""
    assert place.manifest is not None
    for check, verdict in run_checks(place, place.manifest, project):
        if check.blocks and not verdict.passed:
            return _check_error(check.name, verdict.why, place)
    return None


def _check_error(name: str, why: str, place: Place) -> UserError:
    fix = f"Look at {place.folder}; correct the recipe or the data, then run again"
    if name == KEEPS_RECORDS.name:  # This check's message already suggests a fix.
        fix = f"Its catalogue is in {place.folder}"
    return UserError(f"check {name} failed: {why}", describe(place.asset.key, place.partition), fix)
