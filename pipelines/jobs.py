"""Define the Dagster jobs that materialise groups of assets, for users to start by hand."""

from __future__ import annotations

from collections.abc import Sequence

import dagster as dg

from nextscale.assets.execution.killed import living_executor
from nextscale.assets.graph import job_assets
from nextscale.assets.home.project import Project
from nextscale.assets.job_asset import JobAsset
from nextscale.assets.namespace import Namespace
from nextscale.assets.planner.grouping import grouped, job_name_for_run, stage_of

_JOB_DESCRIPTIONS = {
    "read_benchmarks": "Load and validate the benchmark prompts.",
    "mix_curated": "Combine all drops.",
    "find_faces": "Detect faces in the images of one drop.",
    "train_semantic_encoder": "Train the small semantic image encoder.",
    "train_tokenizer": "Train and evaluate the image tokenizer.",
    "finish_tokenizer_training": "Train the image tokenizer's remaining phases, and evaluate it.",
    "import_tokenizer": "Copy the pretrained image tokenizer into the home.",
    "evaluate_tokenizer": "Measure how well the pretrained image tokenizer reconstructs the curated images.",
    "generate_replay": "Generate replay samples from the base model, to limit catastrophic forgetting.",
    "train_diffusion_decoder": "Train the diffusion decoder, and compare it with the tokenizer's decoder.",
}

_STAGE_DESCRIPTION = (
    "Pack, train, check and evaluate stage {}. To change its settings, open the launchpad. If you relaunch "
    "a cancelled or killed run, it resumes from its last checkpoint."
)


def asset_jobs(project: Project) -> list[dg.UnresolvedAssetJobDefinition]:
    """Build one Dagster job for each group of assets, such as the curation of a drop or a training stage.

    The list also has a job that only packs for each stage.
    """
    groups, names = grouped(job_assets(project.recipe)), project.namespace
    jobs = [_job(names, name, assets, _describe(name, assets)) for name, assets in groups.items()]
    for name, assets in groups.items():
        if packing := [asset for asset in assets if asset.group in ("packing", "cards")]:
            about = f"Pack the data of stage {stage_of(packing[0])}, without training."
            jobs.append(_job(names, job_name_for_run(name, packing), packing, about))
    return jobs


def _job(
    names: Namespace, name: str, assets: Sequence[JobAsset], description: str
) -> dg.UnresolvedAssetJobDefinition:
    return dg.define_asset_job(
        names.name(name),
        dg.AssetSelection.assets(*(names.key(asset.key) for asset in assets)),
        description=description,
        executor_def=living_executor,
    )


def _describe(name: str, assets: Sequence[JobAsset]) -> str:
    if name in _JOB_DESCRIPTIONS:
        return _JOB_DESCRIPTIONS[name]
    first = assets[0]
    if stage := stage_of(first):
        return (
            f"Evaluate stage {stage} on the benchmarks."
            if first.group == "benchmarks"
            else _STAGE_DESCRIPTION.format(stage)
        )
    if first.group in ("tokens", "used"):
        return first.description
    drop = "Curate one drop" if first.partitioning == "drop" else "Combine all drops"
    before = sorted({key for asset in assets for key in asset.inputs} - {asset.key for asset in assets})
    return f"{drop}: {', '.join(asset.key for asset in assets)}. Reads {', '.join(before)}."
