"""Define the Dagster sensors and the nightly schedule that keep a project's packs up to date.

Of these, only the sensor that discovers new data is on by default. No sensor or schedule starts a training:
they report which trainings are needed, and continue once a user has run them.

Each tick reloads the project, as runs do, because the server is long-lived and the recipe and the list of
forgotten documents can change in the meantime.

A tick fails if the recipe cannot be read or a source cannot be listed, so that alerts fire. A tick is skipped
if a source is merely waiting for its first data.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping

import dagster as dg

from nextscale.assets.execution.killed import end_killed_runs
from nextscale.assets.execution.pools import ensure_limits, fit_limits_to_launcher
from nextscale.assets.execution.sources import report_drops
from nextscale.assets.graph import job_assets
from nextscale.assets.home.locate import find_drops
from nextscale.assets.home.project import Project
from nextscale.assets.namespace import UNPREFIXED, Namespace
from nextscale.assets.planner.backlog import Backlog, find_backlog
from nextscale.assets.planner.grouping import grouped
from nextscale.jobs.discovery.discover import NoDataYetError
from nextscale.jobs.recipe.nightly_section import Nightly
from nextscale.pipelines.bring_up_to_date import NAME, run_config
from nextscale.pipelines.in_op import failing_in_one_line

Load = Callable[[], Project]
"""A function that loads the project afresh, with the current contents of its recipe."""

DISCOVERY_SECONDS = 60
PACKING_SECONDS = 60


ASKED = {"nextscale/asked_by": "pack_new_drops"}

STATE_TAG = ".dagster/nextscale_state"  # The Dagster UI hides tags that start with `.dagster/`.
"""The run tag that identifies the recipe, drops and trained weights for which a run was requested."""

WHY_TAG = "nextscale/why"
"""The run tag that says which outputs were missing or stale when a run was requested."""

_UNFINISHED_STATUSES = [
    dg.DagsterRunStatus.NOT_STARTED,
    dg.DagsterRunStatus.QUEUED,
    dg.DagsterRunStatus.STARTING,
    dg.DagsterRunStatus.STARTED,
    dg.DagsterRunStatus.CANCELING,
]


def discovery(load: Load, namespace: Namespace = UNPREFIXED) -> dg.SensorDefinition:
    """Build the sensor that lists the sources once a minute and adds new drops as partitions.

    The sensor only lists files. Nothing is computed until a run starts.
    """

    @dg.sensor(
        name=namespace.name("discover"),
        minimum_interval_seconds=DISCOVERY_SECONDS,
        # On by default: without drops there would be no partitions to materialize.
        default_status=dg.DefaultSensorStatus.RUNNING,
        description="Lists every source and adds its new drops as partitions.",
    )
    def discover(context: dg.SensorEvaluationContext) -> dg.SkipReason:
        end_killed_runs(context.instance)
        ensure_limits(context.instance, namespace)
        with failing_in_one_line():
            try:
                fit_limits_to_launcher(context.instance, project := load())
                drops = report_drops(project, context.instance)
            except NoDataYetError as error:
                return _skip_without_data(error)
        return dg.SkipReason(f"{sum(map(len, drops.values()))} drops; materialize the ones you need")

    return discover


def packing(load: Load, job: dg.JobDefinition, namespace: Namespace = UNPREFIXED) -> dg.SensorDefinition:
    """Build the sensor that requests runs to curate, tokenise and pack new drops, but never to train."""

    @dg.sensor(
        name=namespace.name("pack_new_drops"),
        job=job,
        minimum_interval_seconds=PACKING_SECONDS,
        default_status=dg.DefaultSensorStatus.STOPPED,
        description="Updates curation, tokens and packs when the data, the recipe or the image tokenizer "
        "has changed, once per change. Never starts a training run.",
    )
    def pack_new_drops(context: dg.SensorEvaluationContext) -> dg.RunRequest | dg.SkipReason:
        with failing_in_one_line():
            project = load()
            if not any(find_drops(project, context.instance).values()):
                return dg.SkipReason(f"no data has been discovered yet; see {namespace.name('discover')}")
            backlog = find_backlog(project, context.instance)
        context.update_cursor(backlog.words)
        asked = dg.RunsFilter(job_name=job.name, tags=ASKED)
        last = next(iter(context.instance.get_runs(asked, limit=1)), None)
        reason = _find_skip_reason(project, backlog, context.instance) or _find_reason_not_to_repeat(
            backlog, last
        )
        key = f"{backlog.state} after {last.run_id}" if last else backlog.state
        return _request_or_skip(backlog, reason, run_key=key, tags=ASKED | {STATE_TAG: backlog.state})

    return pack_new_drops


def nightly(
    load: Load, job: dg.JobDefinition, namespace: Namespace = UNPREFIXED, times: Nightly | None = None
) -> dg.ScheduleDefinition:
    """Build the schedule that updates the packs at `times`, by default every night. It never trains."""
    times = times or Nightly()

    @dg.schedule(
        name=namespace.name("nightly"),
        job=job,
        cron_schedule=times.cron,
        execution_timezone=times.timezone,
        default_status=dg.DefaultScheduleStatus.STOPPED,
        description="Finds new drops and updates curation, tokens and packs. Never starts a training run.",
    )
    def bring_up_to_date_nightly(context: dg.ScheduleEvaluationContext) -> dg.RunRequest | dg.SkipReason:
        with failing_in_one_line():
            project = load()
            try:
                report_drops(project, context.instance)
            except NoDataYetError as error:
                return _skip_without_data(error)
            backlog = find_backlog(project, context.instance)
        return _request_or_skip(backlog, _find_skip_reason(project, backlog, context.instance))

    return bring_up_to_date_nightly


def _skip_without_data(error: NoDataYetError) -> dg.SkipReason:
    return dg.SkipReason(
        f"there is no data yet: {error.where}: {error.what}. Add files there, or correct `uri`"
    )


def _request_or_skip(
    backlog: Backlog, reason: str | None, run_key: str | None = None, tags: Mapping[str, str] | None = None
) -> dg.RunRequest | dg.SkipReason:
    """Return a Dagster run request for the pending assets that wait for no training.

    If a `reason` is given, return a `SkipReason` with it instead.
    """
    if reason:
        return dg.SkipReason(f"{reason}. {backlog.words}".removesuffix(". "))
    return dg.RunRequest(
        run_key=run_key,
        run_config=run_config(",".join(backlog.ready), refresh_selection=True),
        tags={WHY_TAG: backlog.words, **(tags or {})},
    )


def _find_skip_reason(project: Project, backlog: Backlog, instance: dg.DagsterInstance) -> str | None:
    """Return the reason not to request a run now, or None if a run should be requested."""
    if not backlog.words:
        return "the packs contain every drop"
    if not backlog.ready:
        jobs = [
            project.namespace.name(name)
            for name, assets in grouped(job_assets(project.recipe)).items()
            if any(asset.key in backlog.trainings for asset in assets)
        ]
        missing = f"the training of {', '.join(backlog.trainings)}"
        return f"the remaining assets are waiting for {missing}: start {', then '.join(jobs)}"
    active = dg.RunsFilter(job_name=project.namespace.name(NAME), statuses=_UNFINISHED_STATUSES)
    if runs := instance.get_runs(active, limit=1):
        return f"run {runs[0].run_id} is in progress"
    return None


def _find_reason_not_to_repeat(backlog: Backlog, last: dg.DagsterRun | None) -> str | None:
    """Return the reason why a new run would achieve no more than the last requested run, or None."""
    if last is None or last.tags.get(STATE_TAG) != backlog.state:
        return None
    if not last.is_success:
        return f"run {last.run_id} did not finish: fix the error in its log, then launch it again"
    if last.tags.get(WHY_TAG) == backlog.words:
        fix = "launch it again, or restart `nextscale up` if the code has changed"
        return f"run {last.run_id} succeeded, but the same work is left: {fix}"
    return None
