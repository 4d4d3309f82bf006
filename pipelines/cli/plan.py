"""Implement `nextscale plan`, which estimates a recipe's time, memory and cost.

For assets that have already run, it also shows the actual time.
"""

from __future__ import annotations

import json
import os
from collections.abc import Mapping, Sequence
from dataclasses import asdict, replace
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
from nextscale.pipelines.cli.formatting.plan_memory import hardware_for, plan_memory
from nextscale.pipelines.workspace.disk_forecast import warn_about_space
from nextscale.pipelines.workspace.work_estimate import describe_this_machine, fill_in_cluster, recipe_work

if TYPE_CHECKING:
    from nextscale.assets.job_asset import JobAsset
    from nextscale.jobs.common.recipe import Recipe
    from nextscale.jobs.plan.estimate.gpu_cards import Hardware
    from nextscale.jobs.plan.estimate.hours import Cluster, Estimate
    from nextscale.jobs.plan.estimate.rates import Rates
    from nextscale.jobs.plan.estimate.work import Work
    from nextscale.pipelines.workspace.home import Workspace

PAPER_TOKENS = {
    "training/alignment": 0.01e12,
    "training/pretrain_256": 3.4e12,
    "training/pretrain_512": 1.8e12,
    "training/pretrain_1024": 0.2e12,
    "training/continued": 0.2e12,
    "training/sft": 0.02e12,
}
"""The number of training tokens of each stage in the paper (Table 2)."""
PAPER_GPUS, PAPER_SPEED = 1024, 2517.4
"""The paper's number of GPUs (Section 4), and its tokens per second per GPU in `pretrain_512` (Table 3)."""
CORES_PER_GPU = 12
ASSUMED_IMAGES = 100_000
"""The number of images that a plan assumes if a shipped recipe is given no image folder."""
SUMMED = ("cpu_hours", "gpu_hours", "bytes", "seconds", "money", "serial_seconds")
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
    context: typer.Context = None,  # type: ignore[assignment]  # Typer needs the plain class.
) -> None:
    """Estimate a recipe's records, tokens, compute, memory, storage, time and cost, without running it.

    The command checks the pretrained models, lists the sources, curates a few records, and times the
    networks on this machine. It names the three slowest steps, and how to shorten each. For assets that the
    home has already built, it uses what those runs measured, and shows the actual time beside the estimate.
    To plan for data that you do not have yet, use the recipe's `expected` section. If a shipped recipe is
    given no image folder, 100,000 images are assumed.

    The plan gives each stage's steps. For a stage with `readings`, it adds how often each family is read.

    With `--card` or `--gpus`, a recipe with a fit gets the resolution, model, steps and workers that a run on
    that hardware would choose.

    With `variants` or `seeds`, the first table covers the first run, and a second table shows the extra cost
    of each further run.

    Examples:

    - `nextscale plan ./data`: what `nextscale run ./data` would take
    - `nextscale plan --recipe folder --set sources.t2i.uri=./holiday`
    - `nextscale plan --recipe folder --set expected.t2i.count=1e6 --cpus 64`
    - `nextscale plan --recipe one-gpu --set sources.t2i.uri=./holiday --card RTX-4090`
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

        unchecked = _check_models(workspace)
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
    readings = {work.step.key: work.readings for work in works if work.readings}
    steps = {work.step.key: work.steps for work in works if work.step.job == "train.run"}
    warnings += [line for one in readings.values() for line in one.warnings]
    built = {} if workspace.recipe.expected else took  # With `expected`, the plan is for other data.
    if _is_this_machine(cluster, workspace):
        warnings += warn_about_space(
            workspace, works, {one.asset: 1 for one in rows if one.asset not in built}
        )
    slowest = _list_slowest(rows, works)
    if as_json:
        assets = [asdict(row) | {"took_seconds": took.get(row.asset)} for row in rows]
        where = asdict(cluster) | {"tflops_assumed": tflops is None}
        total = _total(rows)
        whole = total | {"storage_monthly": total["bytes"] / 1e12 * storage_price}
        found = {"cluster": where, "assets": assets, "total": whole, "warnings": warnings}
        found |= {"slowest": slowest, "notes": notes, "steps": steps}
        found["readings"] = {key: {"steps": one.steps, "times": one.times} for key, one in readings.items()}
        print(json.dumps(found | {"memory": memory and memory.as_json(), "runs": by_run}))
        return
    total = _print_tables(workspace.recipe.name, cluster, rows, took, by_run, tflops is None)
    if monthly := total["bytes"] / 1e12 * storage_price:
        print(f"storage: {monthly:,.2f} more per month")
    _print_slowest(slowest, total["seconds"])
    _print_serial_work(rows, cluster.runs if any(work.jobs > 2 for work in works) else 1)
    _print_basis(rows, cluster, rates, tflops is None)
    lengths = [f"{key}: {line}" for key, one in readings.items() for line in one.lines]
    lengths += [f"{key}: {n:,} step{'s' * (n != 1)}" for key, n in steps.items() if key not in readings]
    for line in (*notes, *workspace.fit_note.splitlines(), *workspace.notes, *lengths):
        print(line)
    _print_comparison(rows, works, built, cluster)
    if memory:
        memory.print()
    if PAPER_TOKENS.keys() <= {row.asset for row in rows}:
        _print_paper(rows)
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
    from nextscale.jobs.common.recipe.merge import get_value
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
        found.append({**about, **_total(own)})
    return found


def _total(rows: Sequence[Estimate]) -> dict[str, float]:
    return {name: sum(getattr(row, name) for row in rows) for name in SUMMED}


def _check_models(workspace: Workspace) -> list[str]:
    """Raise an error for models that a run would reject. Return warnings for those it cannot check."""
    from nextscale.assets.execution.model_check import check_models_of
    from nextscale.assets.graph import job_assets
    from nextscale.pipelines.workspace.home import was_begun

    places = workspace.places() if was_begun(workspace.home) else []
    done = {one.asset.key for one in places} - {one.asset.key for one in places if not one.manifest}
    left = [asset for asset in job_assets(workspace.recipe) if asset.key not in done]
    return check_models_of(workspace.project(), left, runs=False)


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


def _list_slowest(rows: Sequence[Estimate], works: Sequence[Work]) -> list[dict[str, Any]]:
    """Return the three assets that take longest, each with its limit and the advice for shortening it."""
    from nextscale.jobs.plan.estimate.advice import advise_shortening

    pairs = sorted(zip(rows, works, strict=True), key=lambda pair: -pair[0].seconds)[:3]
    return [
        {
            "asset": row.asset,
            "seconds": row.seconds,
            "limit": row.limit,
            "advice": advise_shortening(work, row),
        }
        for row, work in pairs
    ]


def _print_slowest(slowest: Sequence[Mapping[str, Any]], total: float) -> None:
    print("\nslowest steps, and how to shorten them")
    for one in slowest:
        fraction = one["seconds"] / (total or 1)
        print(f"  {one['asset']}, {_time(one['seconds'])} ({fraction:.0%}): {one['advice']}")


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


def _print_table(
    kind: str, rows: Mapping[str, Mapping[str, Any]], total: Mapping[str, Any], gpu_title: str
) -> None:
    from nextscale.pipelines.api.console import make_console, start_table

    lines = [{**row, kind: name} for name, row in (*rows.items(), ("total", total))]
    columns = {
        "assets": ("assets", _short),
        "records": ("records", _short),
        "tokens": ("tokens", _short),
        "cpu_hours": ("CPU hours", _hours),
        "gpu_hours": (gpu_title, _hours),
        "bytes": ("storage", _bytes),
        "money": ("money", _hours),
        "seconds": ("time", _time),
        "took": ("took", _time),
    }
    shown = {name: column for name, column in columns.items() if any(line.get(name) for line in lines)}
    table = start_table((kind,), [title.replace(" ", "\n") for title, _ in shown.values()])
    for line in lines:
        cells = (show(line[name]) if line.get(name) else "" for name, (_, show) in shown.items())
        table.add_row(line[kind], *cells, style="bold" if line is lines[-1] else None)
    make_console().print(table)


def _print_tables(
    recipe: str,
    cluster: Cluster,
    rows: Sequence[Estimate],
    took: Mapping[str, float],
    runs: Sequence[Mapping[str, Any]],
    assumed: bool,
) -> dict[str, float]:
    """Print the table of assets, and a table of variants and seeds if there are any. Return the totals."""
    title = recipe + (f", run 1 of {len(runs)}," if runs else "")
    print(f"{title} on {cluster.cpus:,} cores and {cluster.gpus:,} GPUs, asset by asset")
    gpu_title, total = "GPU hours\nassumed" if assumed else "GPU hours", _total(rows)
    lines = {row.asset: asdict(row) | {"took": took.get(row.asset)} for row in rows}
    all_took = sum(took.values()) if len(took) == len(rows) else None
    _print_table("asset", lines, total | {"took": all_took}, gpu_title)
    if runs:
        print(f"\nall {len(runs)} runs; each counts only the assets that no earlier run builds")
        total = {name: sum(run[name] for run in runs) for name in SUMMED}
        _print_table("run", {f"{run['variant']}, seed {run['seed']}": run for run in runs}, total, gpu_title)
    return total


def _print_serial_work(rows: Sequence[Estimate], runs: int) -> None:
    if runs == 1:
        return
    longest = sorted(rows, key=lambda row: -row.serial_seconds)[:3]
    parts = ", ".join(f"{row.asset} {_time(row.serial_seconds)}" for row in longest)
    total = _time(_total(rows)["serial_seconds"])
    print(f"with {runs} drops at a time; serial work, which more machines do not shorten: {total} ({parts})")


def _print_basis(rows: Sequence[Estimate], cluster: Cluster, rates: Rates, assumed: bool) -> None:
    from nextscale.jobs.plan.estimate.hours import ASSUMED_ANSWERS, OTHER_NETWORKS

    print(f"\nCPUs: networks as timed on this machine; other speeds as on {rates.machine}")
    print("records: from a sample; assumed to pass the filters that need a model or optical flow")
    print(f"writing: {cluster.write_speed:,g} MB/s; see --write-speed")
    if any(row.gpu_hours for row in rows):
        print(f"GPUs: {cluster.tflops:g} TFLOP/s, {'assumed; see --tflops' if assumed else 'as given'}")
        print(f"assumed: {OTHER_NETWORKS:.0%} of that outside training; {ASSUMED_ANSWERS:g} VLM responses/s")
    for note in dict.fromkeys(row.note for row in rows if row.note):
        print(f"{note} ({', '.join(row.asset for row in rows if row.note == note)})")


def _print_comparison(
    rows: Sequence[Estimate], works: Sequence[Work], took: Mapping[str, float], cluster: Cluster
) -> None:
    if not took:
        return
    planned, spent = sum(row.seconds for row in rows if row.asset in took), sum(took.values())
    print(f"{len(took)} of {len(rows)} assets have run: planned {_time(planned)}, took {_time(spent)}")
    for row, work in zip(rows, works, strict=True):
        if work.step.job == "train.run" and work.step.gpus and row.asset in took:
            reached = row.flops / 1e12 / took[row.asset] / min(cluster.gpus, work.workers)
            print(f"{row.asset}, unless it was resumed, reached --tflops {reached:.3g}")


def _print_paper(rows: Sequence[Estimate]) -> None:
    from nextscale.pipelines.api.console import make_console, start_table

    table = start_table(("compared with the paper",), ("tokens", "Table 2", "tokens/s/GPU", "Table 3"))
    for row in rows:
        if row.asset in PAPER_TOKENS and row.gpu_hours:
            speed, known = row.tokens / row.gpu_hours / 3600, row.asset == "training/pretrain_512"
            tokens = _short(row.tokens), _short(PAPER_TOKENS[row.asset])
            table.add_row(row.asset, *tokens, f"{speed:,.0f}", f"{PAPER_SPEED:,.0f}" if known else "")
    print()
    make_console().print(table)
    seconds = sum(PAPER_TOKENS.values()) / PAPER_SPEED / PAPER_GPUS
    print(f"At the speed of Table 3, the paper's {PAPER_GPUS:,} GPUs need {_time(seconds)} for its tokens.")
    print("The paper states neither its training time nor its GPU type.")


def _short(number: float, units: Sequence[str] = ("", "k", "M", "B", "T")) -> str:
    power = next((n for n in range(len(units)) if number < 999.5 * 1000**n), len(units) - 1)
    return f"{number / 1000**power:.3g}{units[power]}" if power else f"{number:.0f}{units[0]}"


def _bytes(number: float) -> str:
    return _short(number, (" B", " kB", " MB", " GB", " TB", " PB"))


def _hours(number: float) -> str:
    return _short(number) if number >= 100 else f"{number:.{1 if number >= 1 else 3}f}"


def _time(seconds: float) -> str:
    units = {"days": 86_400, "h": 3600, "min": 60}
    unit = next((name for name, length in units.items() if seconds >= 2 * length), "s")
    return f"{seconds / units.get(unit, 1):,.1f} {unit}"
