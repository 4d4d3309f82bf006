"""Run a request: build the selected assets that are missing or stale, with progress on stderr."""

from __future__ import annotations

import sys
from collections.abc import Callable, Mapping, Sequence
from contextlib import ExitStack, suppress
from dataclasses import dataclass, field, replace
from functools import cache, partial

from nextscale.assets.execution.cpu_fallback import fall_back_to_cpus
from nextscale.assets.execution.preflight import check_needs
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
from nextscale.jobs.recipe import Recipe
from nextscale.jobs.recipe.variants_section import BASELINE
from nextscale.pipelines.api.adoption import (
    record_finished_outputs,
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
from nextscale.pipelines.api.launch import Launch, check_request
from nextscale.pipelines.api.result_lines import done_line
from nextscale.pipelines.api.suggested_commands import command
from nextscale.pipelines.api.views import View, make_view
from nextscale.pipelines.workspace.data.correction_warnings import read_correction_warnings
from nextscale.pipelines.workspace.disk_forecast import check_space_for_run
from nextscale.pipelines.workspace.home import Workspace, resume
from nextscale.pipelines.workspace.models.current import hold_current_model
from nextscale.pipelines.workspace.models.resolve import stored_models
from nextscale.pipelines.workspace.pending_work import list_assets_to_build
from nextscale.pipelines.workspace.recipes.variants import Run, runs_of
from nextscale.pipelines.workspace.run_request import RunRequest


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
    print_once: Callable[[str], None] = field(default_factory=lambda: cache(_print))
    """A function that prints a warning about this machine, unless an earlier run has printed it."""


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


def run_request(workspace: Workspace, request: RunRequest, data: SharedData | None = None) -> RunResult:
    """Check a request, and build its assets with a workspace's recipe. A failure keeps finished outputs.

    If the recipe has variants or several seeds, build the selection for every run, and return the outputs of
    the first run. Several requests with one `data` see the same files, even if a source changes between them.

    Raises:
        UserError: a check refuses the request, or a run failed. A failure of any run but the first is raised
            only after all runs were tried.
    """
    launch, data = check_request(workspace, request), data or SharedData()
    if request.adopts == "at_start":
        return _build_runs(launch, data)
    hold_current_model(stored_models(resume(workspace.home)))
    try:
        made = _build_runs(launch, data)
        if request.adopts == "on_success":
            launch.adopt_recipe(any(o.asset.startswith("training/") and not o.reused for o in made.outputs))
        return replace(made, is_experiment=request.adopts == "never")
    finally:
        record_finished_outputs(resume(workspace.home), workspace.recipe)


def _build_runs(launch: Launch, shared: SharedData) -> RunResult:
    """Build a launch's assets with its own recipe, and then with each variant and further seed."""
    workspace, request = launch.workspace, launch.request
    first, *others = runs_of(workspace.recipe, workspace.home)
    if not others:
        return _build(launch, shared)
    _check_variants(workspace, others, request.select, shared)
    _print(f"run 1 of {len(others) + 1}: {first.title}")
    made = _build(launch, shared)
    warnings, broken, failed = list(made.warnings), list(made.broken), []
    for number, run in enumerate(others, 2):
        _print(f"run {number} of {len(others) + 1}: {run.title}")
        chosen, again = (keep_matching_terms(run.recipe, one) for one in (request.select, request.rebuild))
        if chosen == "":
            continue
        try:
            own = RunRequest(select=chosen, rebuild=again or None, adopts=request.adopts)
            result = _build(check_request(Workspace(workspace.home, run.recipe), own), shared, is_own=False)
        except StoppedError, DiskFullError:
            raise
        except UserError as error:  # A variant that diverges must not hold up the others.
            _print(f"warning: {run.title} failed: {error}")
            failed.append((run, error))
            continue
        warnings += [f"{run.title}: {line}" for line in result.warnings if line not in made.warnings]
        broken += result.broken
        made = replace(made, made_by_others=made.made_by_others + sum(not o.reused for o in result.outputs))
    # Dagster shows only the latest output of each asset, which must be that of the home's own recipe.
    _build(check_request(workspace, RunRequest(select=request.select, adopts=request.adopts)), shared)
    if failed:
        _print(f"to compare the finished runs: {command(workspace.home, 'compare')}")
        (run, why), count = failed[0], f"{len(failed)} of {len(others) + 1} runs failed"
        raise UserError(f"{count}; {run.title}: {why.what}", why.where, why.fix)
    return replace(made, warnings=warnings, broken=broken)


def _check_variants(
    workspace: Workspace, runs: Sequence[Run], select: str | None, shared: SharedData
) -> None:
    """Check the models and GPUs that the variants' unfinished assets need, before the baseline trains."""
    for recipe in {run.variant: run.recipe for run in runs if run.variant != BASELINE}.values():
        if terms := keep_matching_terms(recipe, select or "*"):
            variant = Workspace(workspace.home, recipe)
            keys = list_assets_to_build(variant, terms)
            left = [one for one in job_assets(recipe) if one.key in keys]
            with fall_back_to_cpus(recipe, (one.resources for one in left), shared.print_once):
                for line in check_needs(variant.project(), left):
                    shared.print_once(line)


def keep_matching_terms(recipe: Recipe, selection: str | None) -> str | None:
    """Drop the terms of a selection that match no asset of the recipe: a variant may lack some assets."""
    if selection is None:
        return None
    assets, terms = job_assets(recipe), []
    for term in selection.split(","):
        with suppress(UserError):
            selected(assets, term or ",")
            terms.append(term)
    return ",".join(terms)


def _build(launch: Launch, shared: SharedData, is_own: bool = True) -> RunResult:
    """Build the selected assets of a single recipe. `is_own` is false for variants and further seeds."""
    workspace, chosen, select = launch.workspace, launch.assets, launch.request.select
    assets, selection = job_assets(workspace.recipe), ",".join(asset.key for asset in chosen)
    needed, keeps_recipe = families_read(assets, chosen), is_own and launch.request.adopts == "at_start"
    named = [one.key for one in selected(assets, select.replace("+", ""))] if select else []
    results: list[StageResult] = []
    workspace.remember_outputs()
    with make_view() as view, workspace.open_instance() as instance, ExitStack() as running:
        failed: list[str] = []
        project = replace(
            workspace.project(view.watch),
            needs_checked=True,
            rebuild=launch.rebuilt,  # It also decides whether a source is listed again.
            on_result=view.finish,
            on_failure=partial(_show_failure, view, failed),
        )
        view.show_phase("listing the sources")
        report_drops(project, instance, needed)
        project = replace(share_listings(project, needed, shared.listings), settled=shared.folders)
        drops = find_drops(project, instance)
        project = launch.prepare_project(project, drops)
        project = project if is_own else mark_trial_assets(project, resume(workspace.home).recipe)
        view.show_phase("checking what the run needs")
        total, pending = print_reuse_report(project, instance, {asset.key for asset in chosen})
        view.position.expect(total, ((one.asset, one.partition) for one in pending))
        left = {one.asset for one in pending}
        to_make = [one for one in chosen if one.key in left]
        resources = (one.resources for one in to_make)
        running.enter_context(fall_back_to_cpus(project.recipe, resources, shared.print_once))
        _start_workers(project, to_make, drops)
        for line in check_needs(project, to_make):
            shared.print_once(line)
        # The recipe is stored only now, because one that cannot even start must not replace the home's.
        if keeps_recipe:
            workspace.keep_recipe()
        # A run that reuses all outputs starts no job, which would renew the markers.
        renew_trust(project.recipe)
        _print_notes(
            workspace,
            warns=is_own and (workspace.layers is not None or any(one.group == "training" for one in chosen)),
        )
        for line in check_space_for_run(workspace, project, pending):
            _print(f"warning: {line}")
        parts: Sequence[str | None] = [selection]
        if first := keeps_recipe and first_samples(workspace, chosen, left):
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
            if result.reused:  # No job has started, so none has stored the label.
                launch.store_label(project, drops, result.asset)
            if result.asset == first:
                print_samples(workspace, result, results)
            # A run with nothing to build checks only empty outputs, to avoid reading the other catalogues.
            if left or not result.counts.kept:
                for line in warnings.check(locator.place(result.asset, result.partition)):
                    _print(f"warning: {line}")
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


def _print(line: str) -> None:
    print(printable(line), file=sys.stderr, flush=True)


def _show_failure(view: View, failed: list[str], asset: str, partition: str | None, error: Exception) -> None:
    view.unwatch(asset, partition)
    failed.append(name := describe(asset, partition))
    reason = str(error) if isinstance(error, UserError) else one_line(error)
    _print(f"{name} failed, and independent work goes on: {reason}")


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
        _print(line)
    for line in describe_unused_sources(workspace.recipe) if warns else ():
        _print(f"warning: {line}")


def _start_workers(project: Project, left: Sequence[JobAsset], drops: Drops) -> None:
    """Start the worker processes early if the run begins with a source that has few shards.

    The workers then import their modules while Dagster sets up the run.
    """
    from nextscale.jobs.discovery.discover import raw_asset
    from nextscale.jobs.ingest.sources.shards import read_shards

    if not left or project.recipe.launcher != "in_process":
        return
    first, own = left[0], drops[left[0].family]
    if raw_asset(first.family) not in first.inputs or len(own) != 1:
        return
    from nextscale.jobs.common.runtime.units import start_workers_ahead

    start_workers_ahead(
        first.job.partition(":")[0], len(read_shards(project.find_listings(first.family)[own[0]]))
    )
