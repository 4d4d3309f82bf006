"""A recipe's assets as the steps that `jobs/estimate` knows."""

from __future__ import annotations

from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from nextscale.jobs.estimate.rates import Rates
    from nextscale.jobs.estimate.work import Work
    from nextscale.jobs.recipe import Recipe


def recipe_work(recipe: Recipe, rates: Rates) -> list[Work]:
    """The work of every asset of a recipe, inputs first.

    Raises:
        UserError: a source cannot be listed, or a model is unknown.
    """
    from nextscale.assets.graph import job_assets
    from nextscale.assets.partitions import SEPARATOR
    from nextscale.jobs.estimate.sources import survey
    from nextscale.jobs.estimate.work import Step, work_of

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
    return work_of(
        recipe, steps, {family: survey(recipe, family) for family in recipe.sources.given()}, rates
    )
