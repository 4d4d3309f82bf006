"""This module executes one planned Dagster run, and turns its failures into errors for the user."""

from __future__ import annotations

import uuid
from collections.abc import Iterator

import dagster as dg

from nextscale.assets.checks.kept_records import (
    KEEPS_RECORDS,
    explain_empty,
    outputs_if_all_empty,
)
from nextscale.assets.execution.build import REUSED
from nextscale.assets.execution.check_results import run_checks
from nextscale.assets.execution.runs import execute
from nextscale.assets.home.checked_output import build_checked_output
from nextscale.assets.home.dagster_records import CHECKS_TAG, Records
from nextscale.assets.home.locate import Locator, Place, current_drops, describe
from nextscale.assets.home.project import Project
from nextscale.assets.job_asset import JobAsset
from nextscale.assets.planner.grouping import job_name_for_run
from nextscale.assets.planner.status import status_of
from nextscale.assets.stage_result import StageResult
from nextscale.infra.errors import UserError
from nextscale.infra.files.full_disk import find_full_disk


def execute_run(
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
        if (explained := _explain(failure, assets, partition, project, instance)) is failure:
            raise failure  # As its own cause, the error would lose the real one.
        raise explained from failure


def refuse_failed_inputs(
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


def refuse_empty(place: Place, locator: Locator) -> None:
    """Raise an error if the asset of a finished output keeps no record in any drop.

    Raises:
        UserError: all drops are empty. The message names the responsible stage, which may be an earlier one.
    """
    while KEEPS_RECORDS in place.asset.checks and place.manifest and not place.is_adopted:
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
    if full := find_full_disk(error, project.home):
        return full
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
