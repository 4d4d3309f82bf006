"""This module declares the assets that detect overlap between training data and benchmarks.

Each benchmark gets an index of its prompts and image hashes. The score `builtin:benchmarks` compares the
records with these indexes.
"""

from __future__ import annotations

from dataclasses import replace

from nextscale.assets.evaluate.benchmarks import GROUP, INTACT
from nextscale.assets.job_asset import JobAsset, WrongResult
from nextscale.jobs.benchmarks.decontamination.settings import INDEX, Dataset, IndexSettings
from nextscale.jobs.curate.scores.settings import score_name
from nextscale.jobs.recipe import Recipe


def with_indexes(recipe: Recipe, curated: list[JobAsset]) -> list[JobAsset]:
    """Return the benchmark index assets that the recipe needs, followed by the curation assets.

    Each curation asset that scores the overlap with benchmarks gets the decontamination job, and the indexes
    as additional inputs.
    """
    indexes: dict[str, JobAsset] = {}
    stages = []
    for asset in curated:
        name, family = score_name(asset.key), asset.key.partition("/")[0]
        if name and (compared := recipe._compared_with(recipe._scores_of(family)[name])):
            own = {one.key: one for one in map(_index, compared, compared.values(), strict=True)}
            indexes |= own
            asset = replace(
                asset,
                job="nextscale.jobs.benchmarks.decontamination.run:run",
                inputs=(*asset.inputs, *sorted(own)),
                description="The overlap of each usable record with benchmark items, before thresholds.",
            )
        stages.append(asset)
    return [*indexes.values(), *stages]


def _index(name: str, dataset: Dataset | None) -> JobAsset:
    return JobAsset(
        key=f"{INDEX}{name}",
        group=GROUP,
        job="nextscale.jobs.benchmarks.decontamination.index:run",
        area=f"{GROUP}/{INDEX}{name}",
        inputs=() if dataset else (f"prompts/{name}",),
        settings=lambda *_: IndexSettings(dataset=dataset),
        description=f"The prompts of {name} and the hashes of its images, for decontamination.",
        checks=(INTACT,),
        # Version 2 changed only how datasets are read, so other indexes keep version 1.
        version="2" if dataset else "1",
        corrections={"2": WrongResult("images in base64, in nested columns or in files are compared too")}
        if dataset
        else {},
    )
