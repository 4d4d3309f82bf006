"""This module declares the asset that shows a record of every family beside the last model's result."""

from __future__ import annotations

from collections.abc import Sequence

from nextscale.assets.checks import Check, Published, Verdict, no_problems
from nextscale.assets.job_asset import JobAsset
from nextscale.assets.tokenize.tokens import _family, tokens_read
from nextscale.assets.train.training import GPUS
from nextscale.infra.families import FAMILIES
from nextscale.infra.job import Resources
from nextscale.infra.outputs.manifest import read_manifest
from nextscale.jobs.evaluate.overview.settings import OVERVIEW, OverviewSettings
from nextscale.jobs.evaluate.tasks.settings import TASKS
from nextscale.jobs.recipe import Recipe


def assets(recipe: Recipe, tokens: Sequence[JobAsset]) -> list[JobAsset]:
    """Return the asset `evaluation/<last training>/overview`, or an empty list if the recipe has none."""
    if not (recipe.overview and recipe.stages):
        return []
    last, documents = recipe.trainings[-1], {asset.key: asset.inputs[0] for asset in tokens}
    packs, datasets = {}, {}
    for stage in recipe.stages:
        read = [documents[key] for key in tokens_read(recipe, stage, tokens)]
        for family in map(_family, read):
            packs[family], datasets[family] = (
                f"packs/{stage}",
                [one for one in read if _family(one) == family],
            )
    shown = dict.fromkeys([*packs.values(), *(key for keys in datasets.values() for key in keys)])
    scores = [f"evaluation/{last}/{TASKS}"] if recipe.task_evaluation else []
    return [
        JobAsset(
            key=f"evaluation/{last}/{OVERVIEW}",
            group="evaluation",
            job="nextscale.jobs.evaluate.overview.run:run",
            area=f"evals/{last}/{OVERVIEW}",
            inputs=(f"training/{last}", "tokenizer/decoder", *shown, *scores),
            settings=lambda recipe, _: OverviewSettings(
                sampling=recipe.evaluation.sampling,
                level=recipe.levels[recipe.training(last).level],
                text_tokenizer=recipe.model.text_tokenizer,
                packs={family: packs[family] for family in FAMILIES if family in packs},
                datasets=datasets,
            ),
            checks=(_EVERY_FAMILY,),
            description=f"A record of each family, and the model's result for it after stage {last}.",
            resources=Resources(gpus=GPUS[recipe.device], without_workers=True),
        )
    ]


def _check_families(output: Published) -> Verdict:
    shown = output.manifest.metadata["records"]
    problems = [
        f"the overview lacks {family}, which is rare and has no held-out record. Set packing.min_held_out"
        for family, key in output.settings.packs.items()
        if family not in shown and read_manifest(output.inputs[key][0]).metadata["mixture"].get(family)
    ]
    return no_problems(problems, f"the overview shows {', '.join(shown)}")


_EVERY_FAMILY = Check("every_family", "Every family in the packs is shown.", _check_families, blocks=False)
