"""This module shows stale assets in Dagster, through a check `up_to_date` on each asset that only warns.

Dagster does not mark partitioned assets as unsynced, and knows nothing of corrections or takedowns. The check
therefore repeats the state and the reason that `nextscale status` reports. One result covers all partitions
of an asset. No step of `nextscale run` evaluates the check, so the check costs that command nothing.

The module must not use postponed annotations, because Dagster reads the type of a step's `context` when the
step is defined.
"""

from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from pathlib import Path
from typing import NamedTuple

import dagster as dg

from nextscale.assets.execution.dagster_internals import identify_materialization
from nextscale.assets.graph import job_assets
from nextscale.assets.home.dagster_records import (
    InstanceRecords,
    MaterializationRecord,
    Records,
    drops_of_home,
    read_records,
)
from nextscale.assets.home.project import Project
from nextscale.assets.planner.asset_state import combine_statuses
from nextscale.assets.planner.status import StageStatus, all_statuses
from nextscale.infra.config.settings import dagster_home
from nextscale.infra.errors import UserError

UP_TO_DATE = "up_to_date"
"""The name of the check."""

_DESCRIPTION = (
    "The asset was built from the current settings, corrections and data, as `nextscale status` reports. "
    "This check only warns. To build a stale asset, launch `bring_up_to_date` or run `nextscale run`. "
    "Trust this check rather than Dagster's label `Unsynced`: materialising a fresh asset builds nothing."
)

_AFTER_TRIAL = (
    "Its latest materialisation is a trial's. Dagster may therefore call it unsynced, but materialising it "
    "reuses the finished output"
)

_DEFAULT_REASONS = {
    "fresh": "built from the current settings and data",
    "missing": "never built",
    "failed": "a blocking check has failed",
}


class _Result(NamedTuple):
    """The result of the check for one asset."""

    passed: bool
    description: str
    """The asset's state and the reason for it, such as `stale: t2i/filtered is stale`."""
    metadata: dict[str, str]
    """The asset's `state`, the number of its `partitions` in each state, and a training's `current model`."""


def build_staleness_checks(
    project: Project,
    load: Callable[[], Project],
    name_model: Callable[[Project, dg.DagsterInstance], str | None],
) -> dg.AssetChecksDefinition:
    """Build the Dagster definition of the check `up_to_date`, with one step for all assets of a project.

    The step gets its project from `load`, because an earlier step of its run may have changed the recipe.
    `name_model` returns the name of a project's current model.
    """
    names = project.namespace

    @dg.multi_asset_check(
        name=names.name("check_up_to_date"),
        description="Find out which of the selected assets are stale, and why.",
        specs=[
            dg.AssetCheckSpec(UP_TO_DATE, asset=names.key(asset.key), description=_DESCRIPTION)
            for asset in job_assets(project.recipe)
        ],
        can_subset=True,
    )
    def check(context: dg.AssetCheckExecutionContext) -> Iterator[dg.AssetCheckResult]:
        if "dagster/backfill" in context.run.tags:  # Each of its runs would inspect all partitions.
            context.log.info(f"In a backfill, the sensor {names.name('report_staleness')} sets this check.")
            return
        try:
            loaded = load()
            results = _evaluate_assets(loaded, context.instance, name_model(loaded, context.instance))
        except UserError as error:
            raise dg.Failure(str(error), allow_retries=False) from error
        for key in sorted(context.selected_asset_check_keys & results.keys()):
            yield dg.AssetCheckResult(
                asset_key=key.asset_key,
                check_name=key.name,
                severity=dg.AssetCheckSeverity.WARN,
                **results[key]._asdict(),
            )

    return check


def update_staleness_checks(
    project: Project, instance: dg.DagsterInstance, model: str | None = None
) -> list[str]:
    """Record the current result of each asset's check `up_to_date` in Dagster, unless Dagster already has it.

    The sources are not listed, so changed files count from the next discovery. An asset that was never built
    gets no first result, because Dagster shows that state itself.

    Args:
        model: the name of the current model, which the result of each training shows. A training's latest
            materialisation may be that of a trial.

    Returns:
        Dagster's keys of the assets that are stale or have failed, upstream first.

    Raises:
        UserError: the home cannot be read.
    """
    keys = [project.namespace.key(asset.key) for asset in job_assets(project.recipe)]
    # Dagster hides a result that is not about the asset's latest materialisation. These are read first, so
    # that a result is never attributed to a materialisation that it has not seen.
    targets = {
        record.asset_entry.asset_key: identify_materialization(latest)
        for record in instance.get_asset_records(keys)
        if (latest := record.asset_entry.last_materialization_record)
    }
    results = _evaluate_assets(project, instance, model)
    recorded = instance.event_log_storage.get_latest_asset_check_execution_by_key(list(results))
    warned = []
    for key, result in results.items():
        is_missing = result.metadata["state"] == "missing"
        if is_missing and key not in recorded:
            continue
        evaluation = dg.AssetCheckEvaluation(
            asset_key=key.asset_key,
            check_name=key.name,
            target_materialization_data=targets.get(key.asset_key),
            severity=dg.AssetCheckSeverity.WARN,
            blocking=False,
            **result._asdict(),
        )
        if key not in recorded or recorded[key].evaluation != evaluation:
            instance.report_runless_asset_event(evaluation)
        if not (result.passed or is_missing):
            warned.append(key.asset_key.to_user_string())
    return warned


def _evaluate_assets(
    project: Project, instance: dg.DagsterInstance, model: str | None
) -> dict[dg.AssetCheckKey, _Result]:
    """Return the result of the check for every asset of a project, upstream first."""
    records = _open_records(project, instance)
    statuses: dict[str, list[StageStatus]] = {asset.key: [] for asset in job_assets(project.recipe)}
    for status in all_statuses(project, records, drops_of_home(project, records.drops())):
        statuses[status.asset].append(status)
    return {
        dg.AssetCheckKey(project.namespace.key(key), UP_TO_DATE): _evaluate_asset(
            some, model if key.startswith("training/") else None, records.latest(key, None)
        )
        for key, some in statuses.items()
    }


def _open_records(project: Project, instance: dg.DagsterInstance) -> Records:
    """Return a reader of the instance's history. The home's own history is read directly, which is faster."""
    is_own = not project.namespace.prefix and Path(instance.root_directory) == Path(
        dagster_home(project.home)
    )
    return (read_records(project) if is_own else None) or InstanceRecords(project, instance)


def _evaluate_asset(
    statuses: Sequence[StageStatus], model: str | None, latest: MaterializationRecord | None
) -> _Result:
    """Return the result for an asset with these partitions. It passes if a run would reuse all of them."""
    state, why = combine_statuses(statuses)
    metadata: dict[str, str] = {"state": state} | ({"current model": model} if model else {})
    if len(statuses) > 1:
        counts = Counter(status.state for status in statuses)
        metadata["partitions"] = ", ".join(f"{count:,} {name}" for name, count in sorted(counts.items()))
    reason = why or _DEFAULT_REASONS.get(state)
    if state == "fresh" and latest and latest.is_trial:
        reason = f"{reason}. {_AFTER_TRIAL}"
    return _Result(state in ("fresh", "outdated"), f"{state}: {reason}" if reason else state, metadata)
