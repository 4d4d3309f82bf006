"""Run a recipe: build the selected assets that are missing or stale, with progress on stderr."""

from __future__ import annotations

import sys
from collections.abc import Mapping, Sequence
from contextlib import AbstractContextManager, ExitStack, suppress
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Literal

from nextscale.assets.execution.cpu_check import check_cpu_precision
from nextscale.assets.execution.cpu_fallback import fall_back_to_cpus
from nextscale.assets.execution.gpu_setup import check_gpu_setup_of, check_gpu_use_of
from nextscale.assets.execution.memory_check import check_gpus_of, check_main_memory_of
from nextscale.assets.execution.model_check import check_models_of
from nextscale.assets.execution.plugin_check import check_plugins_of
from nextscale.assets.execution.sources import report_drops
from nextscale.assets.graph import families_read, job_assets
from nextscale.assets.home.history.code_edits import record_and_check_code
from nextscale.assets.home.locate import Locator, all_places, describe, find_drops
from nextscale.assets.home.pinned_listings import share_listings
from nextscale.assets.home.project import Project
from nextscale.assets.home.trials import mark_trial_assets
from nextscale.assets.job_asset import JobAsset
from nextscale.assets.partitions import Drops, partition_keys
from nextscale.assets.planner.plan import StageResult, materialize_stale
from nextscale.assets.planner.run_graph import group_by_partitioning
from nextscale.assets.selection import select as selected
from nextscale.infra.errors import StoppedError, UserError, one_line
from nextscale.infra.files.full_disk import DiskFullError
from nextscale.infra.plugins.trust import renew_trust
from nextscale.infra.system.terminal_text import printable
from nextscale.jobs.common.recipe import Recipe
from nextscale.jobs.common.recipe.variants_section import BASELINE
from nextscale.pipelines.api.adoption import (
    mark_trainings,
    record_evaluation_choices,
    record_finished_outputs,
    require_experiment_base,
)
from nextscale.pipelines.api.announcements import (
    describe_unused_sources,
    print_reuse_report,
    report_kept_outputs_on_failure,
)
from nextscale.pipelines.api.check_warnings import Warnings
from nextscale.pipelines.api.conservation import broken_links
from nextscale.pipelines.api.first_samples import (
    first_samples,
    print_forecast,
    print_samples,
    split_samples_first,
)
from nextscale.pipelines.api.launch_label import LaunchLabel
from nextscale.pipelines.api.result_lines import done_line
from nextscale.pipelines.api.suggested_commands import command
from nextscale.pipelines.api.views import View, make_view
from nextscale.pipelines.workspace.data.correction_warnings import read_correction_warnings
from nextscale.pipelines.workspace.disk_forecast import check_space_for_run
from nextscale.pipelines.workspace.home import Workspace, resume
from nextscale.pipelines.workspace.models.current import follow_recipe, hold_current_model
from nextscale.pipelines.workspace.models.resolve import stored_models
from nextscale.pipelines.workspace.recipes.variants import Run, differences, runs_of

Adoption = Literal["at_start", "on_success", "never"]


@dataclass
class SharedData:
    """The source listings and output folders that the runs of one command have used so far.

    Later runs reuse them, so that all variants and seeds get the same data.
    """

    listings: dict[str, Mapping[str, str]] = field(default_factory=dict)
    """The source listings that earlier runs used, which `share_listings` pins for later runs."""
    folders: set[str] = field(default_factory=set)
    """The output folders that this command's earlier runs built or reused.

    Later runs get them as `Project.settled`, and so reuse them even if they are incomplete.
    """
    adopts: Adoption = "at_start"
    """The moment at which the command's recipe becomes the home's."""
    printed: set[str] = field(default_factory=set)
    """The warnings about this machine that earlier runs have printed, and that later runs do not repeat."""


@dataclass(frozen=True, repr=False)
class RunResult:
    """The result of a run: the outputs that it built or reused, and its warnings."""

    home: str
    """The home (output directory), as an absolute path or a URI."""
    recipe: Recipe
    """The recipe that was run, with all overrides applied."""
    outputs: list[StageResult]
    """The result of each output, upstream first.

    Each has `asset`, `partition`, `counts`, `seconds`, `reused` and `folder`.
    """
    warnings: list[str]
    """The messages of the non-blocking checks that failed, and about corrections that have no effect."""
    broken: list[str]
    """One message for each output that received a different number of records than its inputs kept."""
    made_by_others: int = 0
    """The number of outputs built for variants and further seeds. These are not listed in `outputs`."""
    is_experiment: bool = False
    """Whether the home has kept its own recipe, so that commands use this run's model only if it is named."""

    def __repr__(self) -> str:
        return "\n".join([*map(done_line, self.outputs), *(f"warning: {line}" for line in self.warnings)])

    def require_whole(self) -> None:
        """Raise a `UserError` if records were lost between two stages of the run."""
        if self.broken:
            raise UserError("; ".join(self.broken), self.home, "This is a defect: please report it")


def build(
    workspace: Workspace,
    select: str | None = None,
    rebuild: str | None = None,
    label: LaunchLabel | None = None,
    adopts: Adoption = "at_start",
    data: SharedData | None = None,
) -> RunResult:
    """Build the selected assets and their upstream assets. After a failure, finished outputs are kept.

    If the recipe has variants or several seeds, build the selection for every run, and return the outputs of
    the first run. The last training of the first run gets the `label`. The recipe becomes the home's current
    recipe only if `adopts` is `at_start`; `build_experiment` handles the other cases. Several
    builds with one `data` see the same files, even if a source changes between them.

    Raises:
        UserError: a run failed. A failure of any run but the first is raised only after all runs were tried.
    """
    workspace.require_final_fit()
    first, *others = runs_of(workspace.recipe, workspace.home)
    shared = replace(data or SharedData(), adopts=adopts)
    if not others:
        return _build(workspace, select, rebuild, shared, label=label)
    _check_variants(workspace, others, select, shared)
    print(f"run 1 of {len(others) + 1}: {first.title}", file=sys.stderr, flush=True)
    made = _build(workspace, select, rebuild, shared, label=label)
    warnings, broken, failed = list(made.warnings), list(made.broken), []
    for number, run in enumerate(others, 2):
        print(f"run {number} of {len(others) + 1}: {run.title}", file=sys.stderr, flush=True)
        chosen, again = (_keep_matching_terms(run.recipe, one) for one in (select, rebuild))
        if chosen == "":
            continue
        try:
            result = _build(
                Workspace(workspace.home, run.recipe), chosen, again or None, shared, is_own=False
            )
        except StoppedError, DiskFullError:
            raise
        except UserError as error:  # A variant that diverges must not hold up the others.
            print(f"warning: {run.title} failed: {error}", file=sys.stderr, flush=True)
            failed.append((run, error))
            continue
        warnings += [f"{run.title}: {line}" for line in result.warnings if line not in made.warnings]
        broken += result.broken
        made = replace(made, made_by_others=made.made_by_others + sum(not o.reused for o in result.outputs))
    # Dagster shows only the latest output of each asset, which must be that of the home's own recipe.
    _build(workspace, select, None, shared)
    if failed:
        print(f"to compare the finished runs: {command(workspace.home, 'compare')}", file=sys.stderr)
        (run, why), count = failed[0], f"{len(failed)} of {len(others) + 1} runs failed"
        raise UserError(f"{count}; {run.title}: {why.what}", why.where, why.fix)
    return replace(made, warnings=warnings, broken=broken)


def build_experiment(
    workspace: Workspace,
    select: str | None,
    rebuild: str | None,
    label: LaunchLabel | None,
    adopts: bool,
    data: SharedData | None = None,
) -> RunResult:
    """Build like `build`, but leave the home's recipe as it is. With `adopts`, a success replaces it.

    The adopted recipe's model becomes current, unless the build has changed no setting and trained nothing.

    Raises:
        UserError: `require_experiment_base` refuses the experiment, or the run failed.
    """
    require_experiment_base(workspace, "--adopt" if adopts else "--experiment")
    hold_current_model(stored_models(before := resume(workspace.home)))
    try:
        made = build(workspace, select, rebuild, label, "on_success" if adopts else "never", data)
        if adopts:
            workspace.keep_recipe()
            has_trained = any(one.asset.startswith("training/") and not one.reused for one in made.outputs)
            if has_trained or differences(before.recipe, workspace.recipe):
                follow_recipe(stored_models(workspace))
        return replace(made, is_experiment=not adopts)
    finally:
        record_finished_outputs(resume(workspace.home), workspace.recipe)


def _check_variants(
    workspace: Workspace, runs: Sequence[Run], select: str | None, shared: SharedData
) -> None:
    """Check the models and GPUs that the variants' unfinished assets need, before the baseline trains."""
    for recipe in {run.variant: run.recipe for run in runs if run.variant != BASELINE}.values():
        if terms := _keep_matching_terms(recipe, select or "*"):
            variant = Workspace(workspace.home, recipe)
            done = {place.asset.key for place in variant.places() if place.manifest}
            chosen = selected(job_assets(recipe), terms, upstream=True)
            left = [one for one in chosen if one.key not in done]
            with _fall_back_to_cpus(recipe, left, shared):
                _check_needs(variant.project(), left)


def _fall_back_to_cpus(
    recipe: Recipe, assets: Sequence[JobAsset], shared: SharedData
) -> AbstractContextManager[None]:
    """Return a context that keeps the assets off GPUs that cannot train, with one warning per command."""

    def warn(line: str) -> None:
        if line not in shared.printed:
            shared.printed.add(line)
            print(line, file=sys.stderr, flush=True)

    return fall_back_to_cpus(recipe, (asset.resources for asset in assets), warn)


def _check_needs(project: Project, assets: Sequence[JobAsset]) -> None:
    """Raise an error if the assets need unavailable models, or GPUs that are unusable or too small."""
    # Check this first, or a cluster without GPUs would get advice on GPU memory before it is rejected.
    if assets:
        project.launcher.require_ready(project.home, any(asset.resources.gpus for asset in assets))
    # Check the GPUs before the models, which take minutes to download.
    for line in check_gpu_setup_of(project, assets):
        print(line, file=sys.stderr, flush=True)
    for line in check_gpu_use_of(project, assets):
        print(f"warning: {line}", file=sys.stderr, flush=True)
    check_main_memory_of(project, assets)
    for line in check_models_of(project, assets, runs=True):
        print(f"warning: {line}", file=sys.stderr, flush=True)
    for line in check_gpus_of(project, assets) + (check_cpu_precision(project.recipe) if assets else []):
        print(line, file=sys.stderr, flush=True)


def _keep_matching_terms(recipe: Recipe, selection: str | None) -> str | None:
    """Drop the terms of a selection that match no asset of the recipe: a variant may lack some assets."""
    if selection is None:
        return None
    assets, terms = job_assets(recipe), []
    for term in selection.split(","):
        with suppress(UserError):
            selected(assets, term or ",")
            terms.append(term)
    return ",".join(terms)


def _build(
    workspace: Workspace,
    select: str | None,
    rebuild: str | None,
    shared: SharedData,
    is_own: bool = True,
    label: LaunchLabel | None = None,
) -> RunResult:
    """Build the selected assets of a single recipe. `is_own` is false for variants and further seeds."""
    assets = job_assets(workspace.recipe)
    # An empty option, as from an unset shell variable, is an error and does not select everything.
    select, rebuild = (None if one is None else one or "," for one in (select, rebuild))
    chosen = selected(assets, select, upstream=True)
    selection = ",".join(asset.key for asset in chosen)
    needed = families_read(assets, chosen)
    again = frozenset(one.key for one in selected(assets, rebuild, "--rebuild")) if rebuild else frozenset()
    named = [one.key for one in selected(assets, select.replace("+", ""))] if select else []
    results: list[StageResult] = []
    workspace.remember_outputs()
    with make_view() as view, workspace.open_instance() as instance, ExitStack() as running:
        failed: list[str] = []
        project = replace(
            workspace.project(view.watch),
            rebuild=again,
            models_checked=True,
            on_result=view.finish,
            on_failure=partial(_show_failure, view, failed),
        )
        view.show_phase("listing the sources")
        report_drops(project, instance, needed)
        project = replace(share_listings(project, needed, shared.listings), settled=shared.folders)
        drops = find_drops(project, instance)
        project = mark_trainings(project, drops) if shared.adopts == "never" else project
        is_launch = shared.adopts != "at_start"
        project = record_evaluation_choices(project, drops, chosen) if is_launch else project
        if shared.adopts == "never" or not is_own:
            project = mark_trial_assets(project, resume(workspace.home).recipe)
        project = label.attach(project, drops, chosen) if label else project
        view.show_phase("checking what the run needs")
        total, pending = print_reuse_report(project, instance, {asset.key for asset in chosen})
        view.position.expect(total, ((one.asset, one.partition) for one in pending))
        left = {one.asset for one in pending}
        to_make = [one for one in chosen if one.key in left]
        running.enter_context(_fall_back_to_cpus(project.recipe, to_make, shared))
        _start_lone_worker(project, to_make, drops)
        _check_needs(project, to_make)
        # The recipe is stored only now, because one that cannot even start must not replace the home's.
        if is_own and shared.adopts == "at_start":
            workspace.keep_recipe()
        # A run that reuses all outputs starts no job, which would renew the markers.
        renew_trust(project.recipe)
        # This must follow `keep_recipe`, which marks the user's plug-ins as trusted.
        check_plugins_of(project, to_make)
        _print_notes(
            workspace,
            warns=is_own and (workspace.layers is not None or any(one.group == "training" for one in chosen)),
        )
        for line in check_space_for_run(workspace, project, pending):
            print(printable(f"warning: {line}"), file=sys.stderr, flush=True)
        parts: Sequence[str | None] = [selection]
        if first := is_own and shared.adopts == "at_start" and first_samples(workspace, chosen, left):
            view.show_phase("estimating the time")
            print_forecast(workspace, chosen, left, first)
            parts = split_samples_first(chosen, first)
        warnings, locator = Warnings(project), Locator(project, drops)
        view.show_phase("preparing the next asset")
        made = (
            one for part in parts for one in materialize_stale(project, instance, part, drops, wanted=named)
        )
        running.callback(made.close)  # A traceback would keep the generator alive, and so its other runs.
        for result in report_kept_outputs_on_failure(made, project.home, failed):
            # This also counts outputs that were reused without a Dagster step.
            view.position.finish(result.asset, result.partition)
            results.append(result)
            shared.folders.add(result.folder)
            if label and result.reused:  # No job has started, so none has stored the label.
                label.store(project, drops, chosen, result.asset)
            if result.asset == first:
                print_samples(workspace, result, results)
            # A run with nothing to build checks only empty outputs, to avoid reading the other catalogues.
            if left or not result.counts.kept:
                for line in warnings.check(locator.place(result.asset, result.partition)):
                    print(f"warning: {line}", file=sys.stderr, flush=True)
        view.show_phase("checking that no record was lost")
        _sort_results(
            results, [[asset] for asset in chosen] if first else group_by_partitioning(chosen), drops
        )
        touched = {(result.asset, result.partition) for result in results}
        every = all_places(replace(workspace.project(), listings=project.listings), drops)
        broken = broken_links(places := [one for one in every if (one.asset.key, one.partition) in touched])
        lines = [*warnings.summary(), *read_correction_warnings(workspace, save=True)]
        # The option in the first warning also trains the later models again.
        lines += [edits for one in places if (edits := record_and_check_code(project, one))][:1]
        return RunResult(workspace.home, workspace.recipe, results, lines, broken)


def _show_failure(view: View, failed: list[str], asset: str, partition: str | None, error: Exception) -> None:
    view.unwatch(asset, partition)
    failed.append(name := describe(asset, partition))
    reason = str(error) if isinstance(error, UserError) else one_line(error)
    print(printable(f"{name} failed, and independent work goes on: {reason}"), file=sys.stderr, flush=True)


def _sort_results(results: list[StageResult], groups: Sequence[list[JobAsset]], drops: Drops) -> None:
    """Sort results into the order of the asset graph, whichever of them has finished first."""
    order: dict[tuple[str, str | None], int] = {}
    for group in groups:
        for partition in partition_keys(group[0].partitioning, group[0].levels, drops[group[0].family]):
            for asset in group:
                order[asset.key, partition] = len(order)
    results.sort(key=lambda result: order[result.asset, result.partition])


def _print_notes(workspace: Workspace, warns: bool) -> None:
    for line in (*workspace.fit_note.splitlines(), *workspace.notes):
        print(printable(line), file=sys.stderr, flush=True)
    for line in describe_unused_sources(workspace.recipe) if warns else ():
        print(f"warning: {line}", file=sys.stderr, flush=True)


def _start_lone_worker(project: Project, left: Sequence[JobAsset], drops: Drops) -> None:
    """Start the worker process early if the run begins with a source that has a single shard.

    The worker then imports its modules while Dagster sets up the run.
    """
    from nextscale.jobs.ingest.sources.discover import raw_asset
    from nextscale.jobs.ingest.sources.shards import read_shards

    if not left or project.recipe.launcher != "in_process":
        return
    first, own = left[0], drops[left[0].family]
    if raw_asset(first.family) not in first.inputs or len(own) != 1:
        return
    if len(read_shards(project.find_listings(first.family)[own[0]])) == 1:
        from nextscale.jobs.common.runtime.units import _start_ahead

        _start_ahead(first.job.partition(":")[0])
