"""Estimate the work and the run time of a recipe's assets, by describing them to `jobs/plan/estimate`."""

from __future__ import annotations

import math
from collections.abc import Collection, Mapping
from dataclasses import replace
from typing import TYPE_CHECKING

from nextscale.infra.errors import UserError

if TYPE_CHECKING:
    from nextscale.assets.job_asset import JobAsset
    from nextscale.infra.families import Family
    from nextscale.jobs.plan.estimate.hours import Cluster
    from nextscale.jobs.plan.estimate.rates import Observed, Rates
    from nextscale.jobs.plan.estimate.settings import Records
    from nextscale.jobs.plan.estimate.work import Work
    from nextscale.jobs.recipe import Recipe
    from nextscale.pipelines.workspace.home import Workspace

_CORES_PER_MACHINE = 96
"""The assumed size of a cluster's machines, each of which has its own connection to a bucket."""


def recipe_work(recipe: Recipe, rates: Rates, home: str = "", notes: list[str] | None = None) -> list[Work]:
    """Estimate the amount of work for every asset of a recipe in a home, upstream first.

    What the home's runs have measured is used, unless the planned records have another size. A line that
    says so is then added to `notes`.

    Raises:
        UserError: a source cannot be listed, or a model is unknown.
    """
    from nextscale.assets.graph import job_assets
    from nextscale.assets.partitions import SEPARATOR
    from nextscale.jobs.common.fingerprints.pins import apply_pins
    from nextscale.jobs.plan.estimate.keep_rates import sample_curation
    from nextscale.jobs.plan.estimate.sources import survey_source
    from nextscale.jobs.plan.estimate.work import Step, work_of

    pinned = apply_pins(home, recipe) if home else recipe
    surveys = {family: survey_source(pinned, family, home) for family in recipe.sources.given()}
    sources = {family: one.records for family, one in surveys.items()}
    observed = _observe_assets(recipe, rates, home, sources, [] if notes is None else notes) if home else {}
    shares = recipe.share_images is not False
    steps = [
        Step(
            key=asset.key,
            job=_name_job(asset),
            inputs=asset.records_from or asset.inputs[:1],
            settings=asset.settings(pinned, f"{SEPARATOR}{asset.levels[0]}" if asset.levels else None),
            levels=asset.levels,
            by_drop=asset.partitioning.startswith("drop"),
            only_decides=asset.only_decides,
            writes_documents=bool(asset.tokens),
            gpus=asset.resources.gpus,
            shares_images=shares,
            observed=observed.get(asset.key),
        )
        for asset in job_assets(pinned)
    ]
    settings, keep_rates = {step.job: step.settings for step in steps}, dict[str, float]()
    for family, found in surveys.items():
        job = next((step.job for step in steps if step.key == f"{family}/scored"), "")
        sources[family], sampled = sample_curation(job, found, settings)
        keep_rates |= sampled
    steps = [replace(step, sampled_keep_rate=keep_rates.get(step.job)) for step in steps]
    return work_of(pinned, steps, sources, rates, home)


def _name_job(asset: JobAsset) -> str:
    return asset.job.removeprefix("nextscale.jobs.").partition(":")[0]


def _observe_assets(
    recipe: Recipe, rates: Rates, home: str, sources: Mapping[Family, Records], notes: list[str]
) -> dict[str, Observed | None]:
    """Return the measured rates of the assets whose work is proportional to their records, by key."""
    from nextscale.assets.graph import job_assets
    from nextscale.assets.home.measurements import read_measurements
    from nextscale.pipelines.workspace.observed_rates import find_other_sizes, observe_rates

    observed, other_sizes = {}, set[str]()
    for asset in job_assets(recipe):
        if not (asset.group.startswith("curation") or asset.group == "tokens") or asset.family in other_sizes:
            continue
        found, source = read_measurements(home, asset, recipe), sources.get(asset.family)
        if source and (sizes := find_other_sizes(found, source)):
            other_sizes.add(asset.family)
            options = " ".join(f"--set expected.{asset.family}.{key}={one:.3g}" for key, one in sizes.items())
            notes.append(
                f"the home's measurements of {asset.family} are not used, because its records differ from "
                f"the planned ones. To plan for records like the measured ones: {options}"
            )
        elif found:
            observed[asset.key] = observe_rates(asset, found, rates.of(_name_job(asset)))
    return observed


def describe_this_machine(home: str) -> Cluster:
    """Return this machine's cores, usable GPUs and run slots, as the cluster to estimate for."""
    import torch

    from nextscale.infra.hardware.machines import count_cores, find_local_gpu_problems, local_gpus
    from nextscale.jobs.plan.estimate.gpu_cards import H100, weakest_card
    from nextscale.jobs.plan.estimate.hours import Cluster, assume_tflops

    gpus = local_gpus() if torch.cuda.device_count() and not find_local_gpu_problems() else []
    card = weakest_card(gpus) if gpus else H100
    cluster = Cluster(
        count_cores(), len(gpus), assume_tflops(card), speed_without_fp16=card.speed_without_fp16
    )
    return fill_in_cluster(cluster, home)


def fill_in_cluster(
    cluster: Cluster, home: str, runs: int | None = None, write_speed: float | None = None
) -> Cluster:
    """Return a cluster with the drops that a run would take at once, and with the home's write speed.

    Raises:
        UserError: `write_speed` is infinite or not a number.
    """
    from nextscale.assets.execution.run_slots import MIN_RECORDS_ON_WORKER, count_local_slots, read_max_runs
    from nextscale.infra.files import storage
    from nextscale.infra.hardware.machines import count_cores, read_memory_gib
    from nextscale.jobs.plan.estimate.hours import BUCKET_SPEED, DISK_SPEED

    if not math.isfinite(write_speed or 0):
        raise UserError("must be a finite number", "--write-speed", "Give it in MB/s, such as 2000")
    memory = read_memory_gib() if 4 <= cluster.cpus == count_cores() else math.inf
    machines = math.ceil(cluster.cpus / _CORES_PER_MACHINE)
    has_other_machines = machines > 1 and cluster.cpus > count_cores()
    return replace(
        cluster,
        runs=runs or read_max_runs() or count_local_slots(cluster.cpus, memory),
        write_speed=write_speed or (BUCKET_SPEED * machines if storage.is_remote(home) else DISK_SPEED),
        min_records_on_worker=MIN_RECORDS_ON_WORKER,
        kind="ray_address" if cluster.kind == "local" and has_other_machines else cluster.kind,
    )


def estimate_seconds(workspace: Workspace, keys: Collection[str]) -> dict[str, float] | None:
    """Estimate the seconds that each of the given assets takes on this machine, as `nextscale plan` does.

    Return None if the recipe runs on a cluster, or if no estimate is possible.
    """
    from nextscale.jobs.plan.estimate.hours import estimate
    from nextscale.jobs.plan.estimate.rates import read_rates

    if workspace.recipe.runs_on_cluster:  # The cluster's size is not known here.
        return None
    rates = read_rates()
    try:
        here, works = (
            describe_this_machine(workspace.home),
            recipe_work(workspace.recipe, rates, workspace.home),
        )
        return {one.step.key: estimate(one, here, rates).seconds for one in works if one.step.key in keys}
    # The cause may be a source that this run does not read. The run reports its own problems.
    except UserError:
        return None


def estimate_work(workspace: Workspace) -> list[Work]:
    """Estimate the work of each asset of a home's recipe. The result is empty if that is impossible."""
    from nextscale.jobs.plan.estimate.rates import read_rates

    try:
        return recipe_work(workspace.recipe, read_rates(), workspace.home)
    except UserError:
        return []


def duration(seconds: float) -> str:
    """Format a duration as whole minutes (`12 min`), or from three hours on as whole hours (`5 h`)."""
    minutes = max(1, round(seconds / 60))
    return f"{minutes} min" if minutes < 180 else f"{minutes / 60:,.0f} h"
