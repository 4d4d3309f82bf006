"""Estimate the work and the run time of a recipe's assets, by describing them to `jobs/plan/estimate`."""

from __future__ import annotations

from collections.abc import Collection
from typing import TYPE_CHECKING

from nextscale.infra.errors import UserError

if TYPE_CHECKING:
    from nextscale.jobs.common.recipe import Recipe
    from nextscale.jobs.plan.estimate.rates import Rates
    from nextscale.jobs.plan.estimate.work import Work
    from nextscale.pipelines.workspace.home import Workspace


def recipe_work(recipe: Recipe, rates: Rates, home: str = "") -> list[Work]:
    """Estimate the amount of work for every asset of a recipe in a home, upstream first.

    Raises:
        UserError: a source cannot be listed, or a model is unknown.
    """
    from nextscale.assets.graph import job_assets
    from nextscale.assets.partitions import SEPARATOR
    from nextscale.jobs.plan.estimate.sources import survey
    from nextscale.jobs.plan.estimate.work import Step, work_of

    steps = (
        Step(
            key=asset.key,
            job=asset.job.removeprefix("nextscale.jobs.").partition(":")[0],
            inputs=asset.records_from or asset.inputs[:1],
            settings=asset.settings(recipe, f"{SEPARATOR}{asset.levels[0]}" if asset.levels else None),
            levels=asset.levels,
            by_drop=asset.partitioning.startswith("drop"),
            only_decides=asset.only_decides,
            writes_documents=bool(asset.tokens),
            gpus=asset.resources.gpus,
        )
        for asset in job_assets(recipe)
    )
    sources = {family: survey(recipe, family) for family in recipe.sources.given()}
    return work_of(recipe, steps, sources, rates, home)


def estimate_seconds(workspace: Workspace, keys: Collection[str]) -> dict[str, float] | None:
    """Estimate the seconds that each of the given assets takes on this machine, as `nextscale plan` does.

    Return None if the recipe runs on a cluster, or if no estimate is possible.
    """
    import torch

    from nextscale.infra.hardware.machines import count_cores, find_local_gpu_problems, local_gpus
    from nextscale.jobs.common.fingerprints.pins import apply_pins
    from nextscale.jobs.plan.estimate.gpu_cards import weakest_card
    from nextscale.jobs.plan.estimate.hours import Cluster, assume_tflops, estimate
    from nextscale.jobs.plan.estimate.rates import RATES, Rates

    if workspace.recipe.runs_on_cluster:  # The cluster's size is not known here.
        return None
    rates = Rates.model_validate_json(RATES.read_text())
    try:
        gpus = local_gpus() if torch.cuda.device_count() and not find_local_gpu_problems() else []
        here = Cluster(count_cores(), len(gpus), assume_tflops(weakest_card(gpus) if gpus else None))
        works = recipe_work(apply_pins(workspace.home, workspace.recipe), rates, workspace.home)
        return {one.step.key: estimate(one, here, rates).seconds for one in works if one.step.key in keys}
    # The cause may be a source that this run does not read. The run reports its own problems.
    except UserError:
        return None


def duration(seconds: float) -> str:
    """Format a duration as whole minutes (`12 min`), or from three hours on as whole hours (`5 h`)."""
    minutes = max(1, round(seconds / 60))
    return f"{minutes} min" if minutes < 180 else f"{minutes / 60:,.0f} h"
