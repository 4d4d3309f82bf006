"""This module assigns each asset to a Dagster job.

A run covers one partition, so all assets of a Dagster job have the same kind of partition. No other Dagster
job may need to run between two of them. If a drop's curation waits for an output that is built from all
drops, the curation is split at that point into two Dagster jobs.
"""

from __future__ import annotations

import re
from collections.abc import Sequence

from nextscale.assets.job_asset import JobAsset

_CONTINUATIONS = {
    "select_and_caption_t2i": {"t2i/selected", "t2i/captioned"},
    "pair_subject_images": {"subject/candidates"},
    "audit_edits": {"edit/audited"},
    "mix_edits": {"edit/mixed"},
    "finish_tokenizer_training": {"tokenizer/joint"},
}
"""The names for the later parts of a split Dagster job, each with the assets that such a part must build.

No name starts with `train_`, `pack_` or `benchmark_`, because a training stage's job could have that name.
"""


def grouped(assets: Sequence[JobAsset]) -> dict[str, list[JobAsset]]:
    """Group assets by the name of their Dagster job, with the jobs and their assets in dependency order.

    A Dagster job that must wait halfway for another job is split, and each later part is named after its
    work, such as `audit_edits`. The jobs of the training stages come last. They are never split, because no
    other asset is built from their packs.
    """
    stages = [asset for asset in assets if stage_of(asset)]
    assets = [asset for asset in assets if not stage_of(asset)]
    parts = _count_job_switches(assets)
    by_part: dict[tuple[str, int], list[JobAsset]] = {}
    for asset in sorted(assets, key=lambda asset: parts[asset.key]):
        by_part.setdefault((base_job_name(asset), parts[asset.key]), []).append(asset)
    found: dict[str, list[JobAsset]] = {}
    for (name, _), members in by_part.items():
        found[_name_continuation(name, members) if name in found else name] = members
    for asset in stages:
        verb = "benchmark" if asset.group == "benchmarks" else "train"
        found.setdefault(re.sub(r"\W", "_", f"{verb}_{stage_of(asset)}", flags=re.ASCII), []).append(asset)
    return found


def job_name_for_run(job: str, assets: Sequence[JobAsset]) -> str:
    """Return the Dagster job name for a run that builds only the given assets of `job`.

    `train_<stage>` becomes `pack_<stage>` if the run only builds packs and data cards.
    """
    only_packs = all(asset.group in ("packing", "cards") for asset in assets)
    return job.replace("train_", "pack_", 1) if only_packs else job


def stage_of(asset: JobAsset) -> str | None:
    """Return the name of the training stage that an asset belongs to, or None if it belongs to none."""
    is_of_stage = asset.group in ("packing", "cards", "training") or asset.key.count("/") == 2
    return asset.key.split("/")[1] if is_of_stage else None


def _name_continuation(base_name: str, assets: Sequence[JobAsset]) -> str:
    """Name a later part of a split Dagster job after its work, or else after its first asset."""
    keys = {asset.key for asset in assets}
    by_first_asset = re.sub(r"\W", "_", f"{base_name}_from_{assets[0].key}", flags=re.ASCII)
    return next((name for name, needed in _CONTINUATIONS.items() if needed <= keys), by_first_asset)


def _count_job_switches(assets: Sequence[JobAsset]) -> dict[str, int]:
    """Return, by asset key, how often the Dagster job changes along a dependency path to the asset.

    Jobs are compared by their base name, such as `curate_t2i`. The path with the most changes counts.
    """
    kinds = {asset.key: base_job_name(asset) for asset in assets}
    # The tokenizer's first stage waits for the datasets of the later stages, so that one job trains them all.
    curated = {asset.key for asset in assets if asset.group.startswith("curation")}
    later = (asset for asset in assets if asset.key in ("tokenizer/joint", "tokenizer/decoder"))
    awaited = {"tokenizer/pixel": [key for asset in later for key in asset.inputs if key in curated]}
    parts: dict[str, int] = {}
    for asset in assets:
        made = [key for key in (*asset.inputs, *awaited.get(asset.key, ())) if key in parts]
        parts[asset.key] = max((parts[key] + (kinds[key] != kinds[asset.key]) for key in made), default=0)
    return parts


def base_job_name(asset: JobAsset) -> str:
    """Return the base name of the Dagster job that builds an asset, such as `curate_t2i`.

    All parts of a split job have the same base name. The asset must not belong to a training stage.
    """
    if asset.group.startswith("curation"):
        return f"curate_{asset.family}" if asset.partitioning == "drop" else "mix_curated"
    if asset.group == "tokens":
        return asset.key.replace("tokens/", "extract_")
    if asset.group == "used":
        return asset.key.replace("used/", "find_used_")
    if asset.group == "benchmarks":
        return "read_benchmarks"
    if asset.group == "replay":
        return "generate_replay"
    if asset.group == "diffusion":
        return "train_diffusion_decoder"
    if asset.job == "nextscale.jobs.tokenize.tokenizer.pretrained:run":
        return "import_tokenizer"
    if asset.key == "evaluation/tokenizer" and "tokenizer/pixel" not in asset.inputs:
        return "evaluate_tokenizer"
    special = {"tokenizer/faces": "find_faces", "tokenizer/semantic": "train_semantic_encoder"}
    return special.get(asset.key, "train_tokenizer")
