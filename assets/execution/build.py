"""This module turns each `JobAsset` into a Dagster asset.

The asset's step reuses a finished output or runs the job. It then checks the output and reports it to
Dagster.

The module must not use postponed annotations, because Dagster reads the type of a step's `context` when the
step is defined.
"""

import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import AbstractContextManager, nullcontext
from dataclasses import replace
from functools import partial
from itertools import dropwhile
from pathlib import Path
from typing import Any, cast

import dagster as dg

from nextscale.assets.checks import Verdict
from nextscale.assets.execution.at_launch import (
    form,
    with_given,
)
from nextscale.assets.execution.before_training import (
    PREVIEW_JOB,
    describe_data,
    sample_captioned_folders,
    with_previews,
)
from nextscale.assets.execution.canceling import mark_canceling
from nextscale.assets.execution.check_results import convert_verdicts, repeat_checks, run_checks
from nextscale.assets.execution.cpu_fallback import apply_fallback, fall_back_to_cpus
from nextscale.assets.execution.early_drops import find_awaited_output
from nextscale.assets.execution.memory_check import fit_spec_to_gpus
from nextscale.assets.execution.metadata import output_metadata, page_description
from nextscale.assets.execution.plugin_check import require_trusted_plugins
from nextscale.assets.execution.pools import has_raised_gpu_limit, pool_of
from nextscale.assets.execution.preflight import check_needs
from nextscale.assets.execution.reporter import DagsterReporter
from nextscale.assets.execution.request_limits import lock_services
from nextscale.assets.execution.run_slots import runs_beside_others, runs_on_worker, uses_cluster
from nextscale.assets.execution.sources import pin_listings_of_run, raw_assets
from nextscale.assets.graph import job_assets
from nextscale.assets.home import running_jobs
from nextscale.assets.home.adopted_outputs import retire_adopted
from nextscale.assets.home.dagster_records import (
    CHECKS_TAG,
    TRIAL_TAG,
    InstanceRecords,
    is_exempt_from_checks,
)
from nextscale.assets.home.earlier_outputs import earlier_outputs
from nextscale.assets.home.failed_checks import store_failed_checks
from nextscale.assets.home.forgotten_images import update_signatures
from nextscale.assets.home.history.ancestor_packs import find_ancestor_packs
from nextscale.assets.home.history.causes import why_outdated
from nextscale.assets.home.history.code_edits import record_and_check_code
from nextscale.assets.home.history.origins import find_origin, record, record_current_libraries, remember
from nextscale.assets.home.history.repeats import refuse_repeat
from nextscale.assets.home.history.resumed import find_inherited_inputs
from nextscale.assets.home.images.moving import wait_for_images
from nextscale.assets.home.images.restoring import find_unreadable_tars, mend_earlier_outputs
from nextscale.assets.home.images.sharing import plan_sharing
from nextscale.assets.home.incomplete_outputs import is_incomplete, reopen
from nextscale.assets.home.locate import (
    Locator,
    NotReadyError,
    Place,
    describe,
    find_drops,
    input_partitioning,
)
from nextscale.assets.home.measurements import store_measurement
from nextscale.assets.home.previews import open_previews
from nextscale.assets.home.project import Project
from nextscale.assets.job_asset import JobAsset
from nextscale.assets.namespace import UNPREFIXED
from nextscale.assets.partitions import Drops, dagster_mapping, partitions_of
from nextscale.assets.stage_result import StageResult
from nextscale.infra.config.settings import dagster_home
from nextscale.infra.errors import StoppedError, UserError
from nextscale.infra.files import storage
from nextscale.infra.files.full_disk import explain_full_disk
from nextscale.infra.job import Job, JobSpec
from nextscale.infra.launching.launch import submission_id
from nextscale.infra.launching.on_worker import run_on_worker
from nextscale.infra.outputs.manifest import Manifest, digest, find_manifest
from nextscale.infra.plugins.archive import archive_plugins
from nextscale.infra.plugins.settings import plugins_in
from nextscale.infra.reporter import Reporter, SilentReporter
from nextscale.infra.system.alive import in_turn
from nextscale.infra.system.metering import metering
from nextscale.infra.system.turns import raise_if_canceled
from nextscale.jobs.common.fingerprints.pins import apply_pins, pin, revisions
from nextscale.jobs.curate.corrections.log import FILE as CORRECTIONS_FILE
from nextscale.jobs.train.settings import TrainSettings

REUSED = "reused"
"""The materialisation metadata key that says whether the output was already finished, so that no job ran."""

SECONDS = "seconds"
"""The materialisation metadata key for the duration of the step and its checks. Reused outputs lack it."""

_KINDS = {"packing": ["packs"], "cards": ["data-card"], "training": ["model"]}
"""The extra labels ("kinds") that Dagster's graph shows on packs, data cards and trainings, by asset group.

They tell these assets apart. The graph shows only the last part of a key, which is the training stage's name
in all three groups.
"""

_WARNED_RUNS: set[str] = set()
"""The ids of the Dagster runs whose log this process has told that they use only CPUs."""


def build_assets(project: Project) -> list[dg.AssetsDefinition | dg.AssetSpec]:
    """Build the Dagster definitions of all assets in a project's recipe, including the raw data."""
    return _build_assets(project, job_assets(project.recipe))


def _build_assets(project: Project, some: list[JobAsset]) -> list[dg.AssetsDefinition | dg.AssetSpec]:
    """Build the Dagster definitions of the raw data and of the assets in `some`.

    The list must include the upstream assets of all its members.
    """
    assets = {asset.key: asset for asset in some}
    raw = raw_assets(project.recipe, project.namespace, project.has_pages)
    return [*raw, *(_build_asset(asset, assets, project) for asset in assets.values())]


def _build_asset(asset: JobAsset, assets: Mapping[str, JobAsset], project: Project) -> dg.AssetsDefinition:
    """Build the Dagster definition of one asset, whose step runs the job through the recipe's launcher."""
    names, deps = project.namespace, []
    # A data card reads every asset upstream of its packs. Only the first edge is shown, because the others
    # would hide the rest of the graph.
    for key in asset.inputs[:1] if asset.group == "cards" else asset.inputs:
        partitioning, family = input_partitioning(key, assets)
        own = asset.partitioning if family == asset.family else "none"
        deps.append(dg.AssetDep(names.key(key), partition_mapping=dagster_mapping(own, partitioning)))

    description = page_description(asset.key, asset.description) if project.has_pages else asset.description
    settings = form(asset, project.recipe, project.prepare_step is not None)
    output = dg.AssetOut(
        key=names.key(asset.key),
        group_name=names.name(asset.group),
        description=description,
        code_version=asset.code_version(project.recipe),
        metadata={"job": asset.job, "recipe": project.recipe.name},
        kinds={"ray", *_KINDS.get(asset.group, ())},
        is_required=False,
    )

    # Unlike `dg.asset`, this decorator lets a run select the asset's checks without the asset.
    @dg.multi_asset(
        name=names.key(asset.key).to_python_identifier(),
        description=f"{asset.description} {settings.description}" if settings else asset.description,
        outs={"result": output},
        deps=deps,
        can_subset=True,
        partitions_def=partitions_of(asset.partitioning, asset.family, asset.levels, names),
        check_specs=[
            dg.AssetCheckSpec(
                check.name, asset=names.key(asset.key), description=check.description, blocking=check.blocks
            )
            for check in asset.checks
        ],
        config_schema=cast("dg.Shape", settings.config_type).fields if settings else None,
        pool=names.pool(pool_of(asset)),
    )
    def compute(
        context: dg.AssetExecutionContext,
    ) -> Iterator[dg.MaterializeResult[None] | dg.AssetCheckResult]:
        try:
            if not context.selected_asset_keys:
                yield from repeat_checks(asset, project, context)
                return
            with explain_full_disk(project.home), project.around_step():
                launched, own = pin_listings_of_run(project, context.instance, context.run), asset
                if project.prepare_step:
                    launched = project.prepare_step(launched, asset, context)
                    own = next((one for one in job_assets(launched.recipe) if one.key == asset.key), asset)
                result = _materialize(replace(own, checks=asset.checks), launched, context)
            yield result
        except StoppedError as stop:
            # After a `Failure`, Dagster would go on with the run's other steps.
            mark_canceling(context.instance, context.run.run_id, str(stop))
            raise dg.DagsterExecutionInterruptedError(str(stop)) from stop
        except UserError as error:
            raise dg.Failure(str(error), allow_retries=False) from error

    return compute


def asset_key(key: str) -> dg.AssetKey:
    """Convert an asset key such as `t2i/filtered` to Dagster's `AssetKey`, without a project prefix."""
    return UNPREFIXED.key(key)


def spec_of(place: Place, project: Project) -> JobSpec[Any]:
    """Build the `JobSpec` for the job that writes this output."""
    asset, recipe = place.asset, project.recipe
    return JobSpec(
        asset=asset.key,
        partition=place.partition,
        fingerprint=place.fingerprint,
        version=place.version,
        earlier_versions=() if asset.key in project.rebuild else asset.earlier_versions,
        code_revision=asset.get_code_revision(recipe),
        seed=asset.seed(recipe),
        inputs=place.inputs,
        ancestors=find_ancestor_packs(project, place),
        output=place.folder,
        cache=storage.join(project.home, "cache"),
        corrections=storage.join(project.home, CORRECTIONS_FILE) if asset.corrects else None,
        settings=apply_pins(project.home, asset.settings(recipe, place.partition)),
        resources=asset.resources,
        inference=recipe._inference,
    )


def _describe_output(
    place: Place, project: Project, manifest: Manifest, more: dict[str, Any]
) -> dict[str, Any]:
    """Return the metadata of an output's materialisation, with its previews or a link to them."""
    asset = place.asset
    if not project.has_pages:  # Without the web UI, Dagster shows only the previews that its events embed.
        open_previews(project, asset, place.folder)
    return output_metadata(asset.key, place.folder, manifest, more, project.has_pages, bool(asset.previews))


def _materialize(
    asset: JobAsset, project: Project, context: dg.AssetExecutionContext
) -> dg.MaterializeResult[None]:
    """Run one Dagster step: locate the output, build it unless it is finished, and check it."""
    raise_if_canceled()
    wait_for_images(project.home, context.log.info)
    partition = str(context.partition_key) if context.has_partition_key else None
    records = InstanceRecords(project, context.instance)
    start = time.monotonic()
    prepare = partial(_prepare_output, asset.key, partition, project, records.drops(), context)
    try:
        place = prepare()
    except NotReadyError:
        if not (asset.earlier_drops and partition):
            raise
        _await_earlier_drops(asset.key, partition, project, records.drops(), context)
        start, place = time.monotonic(), prepare()
    with metering() as meter:
        meter.is_partial = not place.manifest and bool(storage.list_folders(place.folder))
        manifest, reused = (
            (place.manifest, True) if place.manifest else _build_output(place, project, context)
        )
        if not place.is_borrowed:
            record(project, place)
        if reused and is_exempt_from_checks(place, records.latest(asset.key, partition)):
            skipped = Verdict(True, f"not run again: {why_outdated(place)}")
            verdicts = [(check, skipped) for check in asset.checks]
        else:
            verdicts = run_checks(place, manifest, project)
    if not (reused or uses_cluster(project)):
        store_measurement(place, project, manifest, meter, time.monotonic() - start)
    _warn_of_code_edits(project, place, context, has_just_trained=not reused)
    timing = {} if reused else {SECONDS: round(time.monotonic() - start, 2)}
    metadata = {REUSED: reused, **timing, **_describe_provenance(asset, place, project)}
    is_trial = asset.key in project.trial_assets
    if is_trial:
        metadata["trial"] = "This output has other settings than the home's recipe, and makes nothing stale."
    failed = {check.name: verdict.why for check, verdict in verdicts if check.blocks and not verdict.passed}
    passed = not failed
    store_failed_checks(project.home, place.folder, failed)
    if passed:
        place.freeze(project.home)
        if not find_unreadable_tars(replace(place, find=lambda _: manifest)):
            mend_earlier_outputs(place, project.home)
    if passed and project.on_result:
        seconds = time.monotonic() - start
        project.on_result(StageResult(asset.key, partition, manifest.counts, seconds, reused, place.folder))
    return dg.MaterializeResult(
        metadata=_describe_output(place, project, manifest, metadata),
        data_version=dg.DataVersion(manifest.hash),
        # Dagster would use the code version of the recipe that it loaded, but hyperparameters from the
        # launchpad may have changed that recipe.
        tags={
            CHECKS_TAG: "passed" if passed else "failed",
            "dagster/code_version": asset.code_version(project.recipe),
            **({TRIAL_TAG: "true"} if is_trial else {}),
        },
        check_results=convert_verdicts(verdicts, context),
    )


def _await_earlier_drops(
    key: str, drop: str, project: Project, drops: Drops, context: dg.AssetExecutionContext
) -> None:
    """Wait for or build the outputs of earlier drops that a step needs; `early_drops.py` explains why.

    Raises:
        UserError: such an output cannot be built, or fails a blocking check.
    """
    while place := find_awaited_output(
        key, drop, locator := Locator(project, drops, recall=True), drops, context
    ):
        name = describe(place.asset.key, place.partition)
        context.log.info(f"waiting for {name}")
        with _lock_output(spec_of(place, project), project, context.instance, context.log.info):
            if find_manifest(place.folder):
                continue
        for made, partition in locator.read_by(place.asset, place.partition):
            if partition == place.partition and (read := locator.place(made.key, partition)).manifest:
                for check, verdict in run_checks(read, read.manifest, project):
                    if check.blocks and not verdict.passed:
                        where, fix = describe(made.key, partition), "Correct that drop first"
                        raise UserError(f"check {check.name} failed: {verdict.why}", where, fix)
        locator.forget(place)
        _build_output(place, replace(project, watch=None), context, is_own=False)


def _prepare_output(
    key: str, partition: str | None, project: Project, drops: Drops, context: dg.AssetExecutionContext
) -> Place:
    """Return an output's location before its step runs. The result has no manifest if the job must run.

    This also writes to the home. It updates the cached locations of earlier drops' outputs, and adds a new
    recipe to the history. It marks an incomplete output as unfinished, unless this command has already built
    it.
    """
    locator = Locator(project, drops, recall=True)
    place = locator.place(key, partition)
    locator.remember()
    remember(project, drops)
    if lost := sorted(set(find_unreadable_tars(place).values())):
        more = f" and {len(lost) - 1:,} more files" if len(lost) > 1 else ""
        context.log.warning(message := f"restoring missing or damaged images of {lost[0]}{more}")
        storage.warn_once(message)
    if lost or (is_incomplete(place.manifest) and place.folder not in project.settled):
        with _lock_output(spec_of(place, project), project, context.instance, context.log.info):
            place = reopen(place, project)
    if not place.manifest:
        locator.forget(place)
    return place


def _describe_provenance(asset: JobAsset, place: Place, project: Project) -> dict[str, str]:
    """Return metadata that names the hub commits and the plug-ins that an output was built with."""
    origin = find_origin(project, place.folder)
    models = {f"model: {name}": commit for name, commit in origin.models.items()} if origin else {}
    plugins = plugins_in(asset.settings(project.recipe, place.partition))
    return models | {f"plug-in: {key}": plugin.identity for key, plugin in plugins}


def _build_output(
    place: Place, project: Project, context: dg.AssetExecutionContext, is_own: bool = True
) -> tuple[Manifest, bool]:
    """Check that the job of an unfinished output may run, prepare it, and run it.

    Returns:
        The output's manifest, and whether another process finished the output in the meantime.
    """
    asset = place.asset
    watch: Reporter = project.watch(asset.key, place.partition) if project.watch else SilentReporter()
    report = DagsterReporter(context, watch, observes=is_own)
    refuse_repeat(project, place)
    project.launcher.require_ready(project.home, bool(asset.resources.gpus))
    # The steps of a run share the Ray that the first step starts.
    resources = (one.resources for one in _list_assets_of_run(project, context))
    with fall_back_to_cpus(project.recipe, resources, partial(_warn_once, context)):
        if asset.is_training and not project.needs_checked:
            # Otherwise a run from Dagster could train for days before a later step finds a wrong model.
            remaining = dropwhile(lambda one: one.key != asset.key, _list_assets_of_run(project, context))
            for line in check_needs(project, list(remaining), but=asset):
                report.log(line)
        job, spec = _prepare_job(place, project, context, report)
        if asset.key in project.rebuild:
            retire_adopted(project.home, asset.key)
        context.log.info(f"{describe(asset.key, place.partition)} into {place.folder}")
        launch = run_on_worker if runs_on_worker(place, project) else project.launcher.run
        with _take_turn_with_gpus(asset, project, context.instance, report.log):
            return _launch_job(partial(launch, job), apply_fallback(spec), project, context.instance, report)


def _list_assets_of_run(project: Project, context: dg.AssetExecutionContext) -> list[JobAsset]:
    """Return the assets of all steps of a Dagster run, upstream first."""
    keys = context.job_def.asset_layer.selected_asset_keys
    return [one for one in job_assets(project.recipe) if project.namespace.key(one.key) in keys]


def _warn_of_code_edits(
    project: Project, place: Place, context: dg.AssetExecutionContext, has_just_trained: bool
) -> None:
    if warning := record_and_check_code(project, place, has_just_trained=has_just_trained):
        context.log.warning(warning)


def _warn_once(context: dg.AssetExecutionContext, line: str) -> None:
    if context.run.run_id not in _WARNED_RUNS:
        _WARNED_RUNS.add(context.run.run_id)
        context.log.warning(line)


def _take_turn_with_gpus(
    asset: JobAsset, project: Project, instance: dg.DagsterInstance, log: Callable[[str], None]
) -> AbstractContextManager[object]:
    """Keep a home's trainings and evaluations apart, if their pool's limit was raised only for backfills."""
    if runs_beside_others(asset) or not (uses_cluster(project) and has_raised_gpu_limit(instance)):
        return nullcontext()
    on_wait = partial(log, "another training or evaluation is running; waiting for it to finish")
    return in_turn(_locate_locks(project, instance) / "gpus", on_wait)


def _prepare_job(
    place: Place, project: Project, context: dg.AssetExecutionContext, report: Reporter
) -> tuple[str, JobSpec[Any]]:
    """Return the name of the job to launch and its complete spec.

    This also writes to the home: it pins the job's models, archives its plug-ins, and records the output's
    origin and code.
    """
    asset = place.asset
    settings = asset.settings(project.recipe, place.partition)
    pin(project.home, settings)
    spec = with_given(asset, spec_of(place, project), context.op_execution_context.op_config)
    spec, job = fit_spec_to_gpus(project, asset, spec, report), asset.job
    if isinstance(settings, TrainSettings):
        spec = _inspect_training_data(spec, place, project, context.instance, report)
        job = PREVIEW_JOB if spec.settings.previews else job
    require_trusted_plugins(project, settings)
    spec = archive_plugins(project.home, spec)
    models = revisions(project.home, settings)
    record(project, place, models)
    record_current_libraries(project, place)
    _warn_of_code_edits(project, place, context, has_just_trained=False)
    if asset.partitioning.startswith("drop") and len(project.find_listings(asset.family)) > 1:
        weights = [some for key, some in place.upstream.items() if key.startswith("tokenizer/")]
        stage = digest([project.home, asset.key, asset.code_version(project.recipe), models, weights])[:16]
        spec = spec.model_copy(update={"resources": spec.resources.model_copy(update={"stage": stage})})
    earlier, forgotten = earlier_outputs(place, project, models), update_signatures(project.home)
    return job, spec.model_copy(
        update={"earlier": earlier, "forgotten": forgotten, "sharing": plan_sharing(place, project)}
    )


def _inspect_training_data(
    spec: JobSpec[Any], place: Place, project: Project, instance: dg.DagsterInstance, report: Reporter
) -> JobSpec[Any]:
    """Log a description of a training's data, and return its spec with previews and inherited inputs."""
    drops = find_drops(project, instance)
    locator = Locator(project, drops, recall=True)
    captioned = sample_captioned_folders(locator, drops)
    for line in describe_data(place, locator, captioned):
        report.log(line)
    spec = spec.model_copy(update={"inputs": spec.inputs | find_inherited_inputs(project, place)})
    return with_previews(spec, locator, captioned)


def _locate_locks(project: Project, instance: dg.DagsterInstance) -> Path:
    # Keep the locks in the home if it is local, so that the runs of all Dagster instances share them.
    locks = instance.root_directory if storage.is_remote(project.home) else dagster_home(project.home)
    return Path(locks, running_jobs.FOLDER)


def _lock_output(
    spec: JobSpec[Any], project: Project, instance: dg.DagsterInstance, log: Callable[[str], None]
) -> AbstractContextManager[int]:
    """Return the lock that a process must hold while it changes an output's files."""
    return in_turn(
        _locate_locks(project, instance) / submission_id(spec),
        lambda: log("another process is building this output; waiting for it to finish"),
    )


def _launch_job(
    launch: Job, spec: JobSpec[Any], project: Project, instance: dg.DagsterInstance, report: DagsterReporter
) -> tuple[Manifest, bool]:
    """Run a job, or wait for a process that is already running it, and then close the reporter.

    Returns:
        The output's manifest, and whether the other process wrote it.
    """
    try:
        with (
            _lock_output(spec, project, instance, report.log) as descriptor,
            running_jobs.publishing_progress(descriptor, spec, report.latest),
        ):
            if made := find_manifest(spec.output):
                return made, True
            with lock_services(spec, _locate_locks(project, instance), report.log):
                return launch(spec, report), False
    finally:
        report.close()
