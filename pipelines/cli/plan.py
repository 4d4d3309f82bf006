"""Implement `nextscale plan`, which estimates a recipe's time, memory and cost.

For assets that have already run, it also shows the actual time.
"""

from __future__ import annotations

import json
import os
from collections.abc import Mapping, Sequence
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Annotated, Any, Literal

import typer

from nextscale.infra.errors import UserError
from nextscale.infra.families import (
    BASE_FAMILY,
    FAMILY_SPECS,
)
from nextscale.pipelines.cli.arguments.options import (
    FitOption,
    FolderArgument,
    FolderFamilyOption,
    HomeOption,
    JsonOption,
    RecipeOption,
    SetOption,
    UnsetOption,
    apply_folder,
)
from nextscale.pipelines.cli.formatting.plan_detail import print_detail
from nextscale.pipelines.cli.formatting.plan_memory import hardware_for, plan_memory
from nextscale.pipelines.cli.formatting.plan_report import PlanReport, sum_estimates
from nextscale.pipelines.cli.formatting.plan_summary import print_summary
from nextscale.pipelines.workspace.disk_forecast import warn_about_space
from nextscale.pipelines.workspace.work_estimate import describe_this_machine, fill_in_cluster, recipe_work

if TYPE_CHECKING:
    from nextscale.assets.job_asset import JobAsset
    from nextscale.jobs.plan.estimate.gpu_cards import Hardware
    from nextscale.jobs.plan.estimate.hours import Cluster, Estimate
    from nextscale.jobs.plan.estimate.rates import Rates
    from nextscale.jobs.plan.estimate.work import Work
    from nextscale.jobs.recipe import Recipe
    from nextscale.pipelines.workspace.home import Workspace

CORES_PER_GPU = 12
ASSUMED_IMAGES = 100_000
"""The number of images that a plan assumes if a shipped recipe is given no image folder."""
_ENABLED_BY: dict[str, str] = {spec.name: spec.enabled_by for spec in FAMILY_SPECS}


def plan(
    recipe: RecipeOption = None,
    settings: SetOption = None,
    home: HomeOption = None,
    gpus: Annotated[
        int | None,
        typer.Option(
            min=0,
            help="Number of GPUs to plan for. Default: as many as the recipe needs or this machine has, "
            "whichever is more. For a cluster, as many as the recipe was fitted to.",
        ),
    ] = None,
    cpus: Annotated[
        int | None,
        typer.Option(
            min=1,
            help=f"Number of CPU cores. Default: this machine's, or {CORES_PER_GPU} per GPU for a cluster.",
        ),
    ] = None,
    runs: Annotated[
        int,
        typer.Option(
            min=1,
            help="Number of drops (data partitions) processed at once. Without this option, a large machine "
            "takes as many as `nextscale run` does: one for every two cores up to 64, or NEXTSCALE_MAX_RUNS.",
        ),
    ] = 1,
    tflops: Annotated[
        float | None,
        typer.Option(min=0.001, help="Training speed of one of your GPUs, in TFLOP/s, as you measured it."),
    ] = None,
    gpu_price: Annotated[float, typer.Option(min=0, help="Price per GPU-hour.")] = 0,
    cpu_price: Annotated[float, typer.Option(min=0, help="Price per core-hour.")] = 0,
    storage_price: Annotated[float, typer.Option(min=0, help="Price per terabyte-month.")] = 0,
    as_json: JsonOption = False,
    fit: FitOption = None,
    card: Annotated[
        str | None,
        typer.Option(
            help="GPU type, such as RTX-4090, L40S or A100-40, or its memory in GiB. "
            "Default: this machine's GPU, else H100."
        ),
    ] = None,
    write_speed: Annotated[
        float | None,
        typer.Option(
            min=0.001,
            help="Speed at which the home can be written, in MB/s. "
            "Default: 500 for a disk, and 250 per machine for a bucket.",
        ),
    ] = None,
    unset: UnsetOption = None,
    folder: FolderArgument = None,
    family: FolderFamilyOption = None,
    verbose: Annotated[
        bool,
        typer.Option(
            "--verbose", "-v", help="Show each asset's time and memory, the steps, and all assumptions."
        ),
    ] = False,
    context: typer.Context = None,  # type: ignore[assignment]  # Typer needs the plain class.
) -> None:
    """Estimate a recipe's time, memory, downloads, storage and cost, without running it.

    The command checks the pretrained models, lists the sources, curates a few records, and times the
    networks on this machine. It shows each phase, and names the slowest step and how to shorten it. For
    assets that the home has already built, it uses what those runs measured.
    To plan for data that you do not have yet, use the recipe's `expected` section. If a shipped recipe is
    given no image folder, 100,000 images are assumed.

    `--verbose` and `--json` give each asset's estimate, beside its actual time if it has run. They also give
    each stage's steps, how often it reads each family, and the extra cost of each variant and seed.

    With `--card` or `--gpus`, a recipe with a fit gets the resolution, model, steps and workers that a run on
    that hardware would choose.

    Examples:

    - `nextscale plan ./data`: what `nextscale run ./data` would take
    - `nextscale plan --recipe folder --set sources.t2i.uri=./holiday`
    - `nextscale plan --recipe folder --set expected.t2i.count=1e6 --cpus 64`
    - `nextscale plan ./data --recipe nextflow --card RTX-4090`
    - `nextscale plan --recipe paper-7b --gpus 1024 --runs 200 --gpu-price 2 --storage-price 21`
    """
    from rich.console import Console

    from nextscale.jobs.plan.estimate.gpu_cards import parse_card

    named = None if card is None else parse_card(card, "--card")
    if named and gpus == 0:
        raise UserError("cannot be combined with --gpus 0", "--card", "Leave one of them out")
    has_gpu = None if named is None and gpus is None else gpus != 0
    recipe, settings = apply_folder(folder, family, recipe, home, settings)
    workspace, guesses = _draft_workspace(home, recipe, settings, fit, has_gpu, gpus, unset or ())
    gpus = _count_fitted_gpus(workspace) if gpus is None else gpus
    with Console(stderr=True).status("listing the sources and timing the networks"):
        from nextscale.jobs.common.fingerprints.pins import apply_pins
        from nextscale.jobs.plan.estimate.hours import Cluster, assume_tflops, estimate
        from nextscale.jobs.plan.estimate.rates import read_rates

        unchecked, downloads = _check_models(workspace)
        rates = read_rates()
        planned, notes = apply_pins(workspace.home, workspace.recipe), list[str]()
        works, memory = recipe_work(workspace.recipe, rates, workspace.home, notes), None
        cpus, gpus = _resolve_cluster_size(works, cpus, gpus, least_gpus=int(named is not None))
        if gpus and any(work.step.gpus != 0 for work in works):
            memory, works = plan_memory(planned, works, hardware_for(planned, named, gpus))
        planned_card = memory.hardware.card if memory else None
        speed = tflops or assume_tflops(planned_card)
        without_fp16 = planned_card.speed_without_fp16 if planned_card else 1.0
        kind: Literal["ray_jobs", "local"] = "ray_jobs" if planned.launcher == "ray_jobs" else "local"
        cluster = fill_in_cluster(
            Cluster(cpus, gpus, speed, cpu_price, gpu_price, speed_without_fp16=without_fp16, kind=kind),
            workspace.home,
            _find_given_runs(runs, context),
            write_speed,
        )
        cluster = replace(cluster, has_measured_gpus=speed == describe_this_machine(workspace.home).tflops)
        rows, took = [estimate(work, cluster, rates) for work in works], _read_actual_seconds(workspace)
        rows = rows if tflops else _apply_measured_times(workspace, rows, works, took, cluster)
        by_run = _estimate_runs(workspace, rows, cluster, rates, memory.hardware if memory else None)
        warnings = [*unchecked, *_warnings(workspace), *(memory.warnings if memory else ()), *guesses]
    warnings += [line for work in works if work.readings for line in work.readings.warnings]
    if _is_this_machine(cluster, workspace):
        built = {} if workspace.recipe.expected else took  # With `expected`, the plan is for other data.
        warnings += warn_about_space(
            workspace, works, {one.asset: 1 for one in rows if one.asset not in built}
        )
    report = PlanReport(
        workspace,
        cluster,
        rates,
        works,
        rows,
        took,
        by_run,
        memory,
        downloads,
        notes,
        warnings,
        tflops is None,
        storage_price,
    )
    if as_json:
        print(json.dumps(report.as_json()))
        return
    (print_detail if verbose else print_summary)(report)
    for line in warnings:
        print(f"warning: {line}")


def _find_given_runs(runs: int, context: typer.Context | None) -> int | None:
    """Return the value of `--runs`, or None if the caller has left it at its default."""
    source = context.get_parameter_source("runs") if context else None
    return runs if runs > 1 or (source and source.name != "DEFAULT") else None


def _draft_workspace(
    home: str | None,
    recipe: str | None,
    settings: list[str],
    fit: str | None,
    has_gpu: bool | None = None,
    gpus: int | None = None,
    unset: Sequence[str] = (),
) -> tuple[Workspace, list[str]]:
    """Return the workspace to plan, and a list of warnings.

    If a shipped recipe is given no images, the workspace assumes `ASSUMED_IMAGES`, and a warning says so.
    `has_gpu` is whether the planned machine has a GPU, or None to plan for the machines that will run the
    recipe. `gpus` is the number of its GPUs.
    """
    from nextscale.pipelines.workspace.recipes.drafting import start_draft
    from nextscale.pipelines.workspace.recipes.fit import draft_with_fit

    read = partial(
        draft_with_fit,
        home,
        recipe,
        asked=fit,
        has_gpu=has_gpu,
        gpus=gpus,
        unset=unset,
        explains=True,
        is_preview=True,
        follows_file=True,
    )
    workspace, warnings = read(settings), []
    if folder := _missing_example_folder(recipe, workspace.recipe):
        settings = [*settings, f"expected.t2i.count={ASSUMED_IMAGES}"]
        workspace = read(settings)
        warnings.append(
            f"there is no {folder}, so this is an estimate for {ASSUMED_IMAGES:,} images. "
            "For yours: --set sources.t2i.uri=FOLDER, or --set expected.t2i.count=NUMBER"
        )
    if workspace.fit_problem:
        warnings.append(f"{workspace.fit_problem}. To plan without the cluster, add --gpus NUMBER")
    if has_gpu and workspace.recipe.device == "cpu":
        warnings.append("the recipe sets device: cpu, so no training uses the GPU. Add --set device=auto")
    elif (
        has_gpu is not None
        and not fit
        and workspace.fit
        and workspace.fit in start_draft(home, recipe, settings).known.fits.values()
    ):
        warnings.append(
            "this home has a fit already, which a run keeps on any hardware. "
            "To plan the size and steps that suit this hardware, add --fit auto"
        )
    return workspace, warnings


def _count_fitted_gpus(workspace: Workspace) -> int | None:
    """Return the number of GPUs of the cluster that a recipe was fitted to, or None if there are none."""
    return (workspace.fit.gpus or None) if workspace.fit and workspace.recipe.runs_on_cluster else None


def _missing_example_folder(name: str | None, recipe: Recipe) -> str | None:
    """Return the shipped recipes' example image folder that a named recipe still uses, if it does not exist.

    Otherwise return None. Any other missing folder may be a typo, so it must remain an error.
    """
    from nextscale.infra.config import safe_yaml
    from nextscale.jobs.recipe.merge import get_value
    from nextscale.pipelines.workspace.recipes.drafting import list_shipped_files

    folder = getattr(recipe.sources.t2i, "uri", None)
    if not (folder and name) or BASE_FAMILY in recipe.expected or os.path.exists(folder):
        return None
    files = (safe_yaml.load_stored(path.read_bytes()) for path in list_shipped_files().values())
    examples = (get_value(values, "sources.t2i.uri") for values in files)
    return next((one for one in examples if one and os.path.abspath(one) == folder), None)


def _estimate_runs(
    workspace: Workspace, rows: Sequence[Estimate], cluster: Cluster, rates: Rates, hardware: Hardware | None
) -> list[dict[str, Any]]:
    """Estimate the cost that each variant and seed adds to the runs before it.

    `rows` has the estimates of the first run. The result is empty if the recipe has only one run.
    """
    if not workspace.recipe.has_several_runs:
        return []
    from nextscale.jobs.common.fingerprints.pins import apply_pins
    from nextscale.jobs.plan.estimate.hours import estimate
    from nextscale.pipelines.workspace.recipes.variants import own_assets, runs_of

    runs = runs_of(workspace.recipe, workspace.home)
    by_variant, found = {runs[0].variant: rows}, []
    for run, keys in zip(runs, own_assets(runs), strict=True):
        if run.variant not in by_variant:  # The seed does not affect an estimate.
            recipe = apply_pins(workspace.home, run.recipe)
            works = recipe_work(run.recipe, rates, workspace.home)
            works = plan_memory(recipe, works, hardware)[1] if hardware else works
            by_variant[run.variant] = [estimate(work, cluster, rates) for work in works]
        own = [row for row in by_variant[run.variant] if row.asset in keys]
        about = {"variant": run.variant, "seed": run.recipe.training_seed, "assets": len(own)}
        found.append({**about, **sum_estimates(own)})
    return found


def _check_models(workspace: Workspace) -> tuple[list[str], dict[str, int | None]]:
    """Raise an error for models that a run would reject.

    Returns:
        A warning for each model that cannot be checked, and the bytes of each model that is not cached.
    """
    from nextscale.assets.execution.model_check import check_models_of, settings_of
    from nextscale.assets.graph import job_assets
    from nextscale.jobs.plan.preflight.model_checks import list_downloads
    from nextscale.pipelines.workspace.home import was_begun

    places = workspace.places() if was_begun(workspace.home) else []
    done = {one.asset.key for one in places} - {one.asset.key for one in places if not one.manifest}
    left = [asset for asset in job_assets(workspace.recipe) if asset.key not in done]
    warnings = check_models_of(project := workspace.project(), left, runs=False)
    return warnings, list_downloads(workspace.home, settings_of(project, left).values())


def _resolve_cluster_size(
    works: Sequence[Work], cpus: int | None, gpus: int | None, least_gpus: int
) -> tuple[int, int]:
    """Return the numbers of CPU cores and GPUs to plan for, with the defaults of `--cpus` and `--gpus`."""
    import torch

    from nextscale.infra.hardware.machines import count_cores, find_local_gpu_problems

    here = 0 if find_local_gpu_problems() else torch.cuda.device_count()
    if gpus is None:
        needed = (int(work.workers) if work.is_training else 1 for work in works if work.step.gpus)
        gpus = max(here, least_gpus, *needed)
    return cpus or (CORES_PER_GPU * gpus if gpus > here else count_cores()), gpus


def _read_actual_seconds(workspace: Workspace) -> dict[str, float]:
    """Return the actual seconds that each finished asset took to build, summed over its partitions."""
    from nextscale.pipelines.workspace.home import was_begun

    if not was_begun(workspace.home):
        return {}
    # These modules import Dagster, which the plan for a new home does not need.
    from nextscale.assets.execution.build import SECONDS, asset_key
    from nextscale.assets.home.locate import latest, latest_by_partition
    from nextscale.assets.planner.plan import statuses

    took = {}
    with workspace.look_at_instance() as instance:
        outputs = statuses(workspace.project(), instance)
        fresh = {(one.asset, one.partition) for one in outputs if one.is_usable}
        for key in {key for key, _ in fresh} - {one.asset for one in outputs if not one.is_usable}:
            name = asset_key(key)
            events = [latest(instance, name)] if (key, None) in fresh else latest_by_partition(instance, name)
            seconds = [one.metadata.get(SECONDS) for one in events if one and (key, one.partition) in fresh]
            if all(seconds):  # An output that was only rediscovered has no recorded time.
                took[key] = sum(float(str(one.value)) for one in seconds if one)
    return took


def _is_this_machine(cluster: Cluster, workspace: Workspace) -> bool:
    """Return whether a plan is for the cores and GPUs of this machine."""
    here = describe_this_machine(workspace.home)
    return (cluster.cpus, cluster.gpus) == (here.cpus, here.gpus) and not workspace.recipe.runs_on_cluster


def _apply_measured_times(
    workspace: Workspace,
    rows: list[Estimate],
    works: Sequence[Work],
    took: Mapping[str, float],
    cluster: Cluster,
) -> list[Estimate]:
    """Give finished packs, trainings and evaluations their measured times, if the plan is for their own
    machine and data.

    The other assets have measured rates, which also apply to other amounts of data.
    """
    from nextscale.assets.graph import job_assets
    from nextscale.assets.home.measurements import read_measurements
    from nextscale.jobs.plan.estimate.hours import MEASURED

    if not took or workspace.recipe.expected or not _is_this_machine(cluster, workspace):
        return rows
    assets, changed = {one.key: one for one in job_assets(workspace.recipe)}, []
    for row, work in zip(rows, works, strict=True):
        is_whole = row.asset in took and not (work.step.by_drop or work.inputs)
        found = read_measurements(workspace.home, assets[row.asset], workspace.recipe) if is_whole else []
        seconds = sum(one.seconds for one in found)
        # Only an output's first build is measured, and a later one may have had other data.
        is_current = found and abs(seconds - took[row.asset]) < 1
        changed.append(replace(row, seconds=seconds, note=MEASURED) if is_current else row)
    return changed


def _warnings(workspace: Workspace) -> list[str]:
    """Return a plan's warnings: failed checks, filters that admit too small images, and unused families."""
    from nextscale.assets.checks.image_sizes import describe_low_size_limits
    from nextscale.assets.graph import job_assets
    from nextscale.pipelines.api.check_warnings import Warnings
    from nextscale.pipelines.workspace.home import was_begun

    warnings = Warnings(workspace.project())
    places = [place for place in workspace.places() if place.manifest] if was_begun(workspace.home) else []
    for place in places:
        warnings.check(place)
    made = {place.asset.key for place in places}
    assets = job_assets(workspace.recipe)
    left = [asset.key for asset in assets if asset.key not in made]
    return [
        *warnings.summary(),
        *describe_low_size_limits(left, workspace.recipe),
        *_describe_unused_families(assets),
    ]


def _describe_unused_families(assets: Sequence[JobAsset]) -> list[str]:
    """Return a warning for each curated family that no training reads, directly or indirectly."""
    from nextscale.assets.curate.corrections import select_final

    read = {asset.key for asset in assets if asset.is_training}
    for asset in reversed(assets):  # Assets are sorted upstream first, so one backward pass suffices.
        if asset.key in read:
            read.update(asset.inputs)
    unused = dict.fromkeys(
        one.key.partition("/")[0] for one in select_final(assets) if one.tokens and one.key not in read
    )
    return [
        f"{family} is curated, but no stage trains on it. Add it to a stage's `mixture`, "
        f"or remove {_ENABLED_BY[family]}"
        for family in unused
        if family != BASE_FAMILY  # The tokenizer and other families may be made from it.
    ]
