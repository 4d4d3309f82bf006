"""Which Dagster job each asset belongs to.

A run covers one partition, so all assets of a Dagster job have the same kind of partition, and none of them
needs another Dagster job to run in between. If a drop's curation waits for something made from all drops, it
is split there into two Dagster jobs.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Sequence

from nextscale.assets.job_asset import JobAsset


def grouped(assets: Sequence[JobAsset]) -> dict[str, list[JobAsset]]:
    """Group assets by Dagster job, in an order in which these can run; assets are listed inputs first.

    A Dagster job that has to wait for others halfway continues as `<name>_2`. Those of the recipe's stages
    come last, and never have to: nothing else is made from their packs.
    """
    stages = [asset for asset in assets if stage_of(asset)]
    assets = [asset for asset in assets if not stage_of(asset)]
    parts = _parts(assets)
    seen: dict[str, set[int]] = defaultdict(set)
    found: dict[str, list[JobAsset]] = {}
    for asset in sorted(assets, key=lambda asset: parts[asset.key]):
        kind = _kind(asset)
        seen[kind].add(parts[asset.key])
        number = len(seen[kind])
        found.setdefault(kind if number == 1 else f"{kind}_{number}", []).append(asset)
    for asset in stages:
        verb = "benchmark" if asset.group == "benchmarks" else "train"
        found.setdefault(re.sub(r"\W", "_", f"{verb}_{stage_of(asset)}", flags=re.ASCII), []).append(asset)
    return found


def narrowed(job: str, assets: Sequence[JobAsset]) -> str:
    """The Dagster job that a run of some of a job's assets belongs to: one that only packs trains nothing."""
    only_packs = all(asset.group in ("packing", "cards") for asset in assets)
    return job.replace("train_", "pack_", 1) if only_packs else job


def stage_of(asset: JobAsset) -> str | None:
    """The stage of the recipe that an asset belongs to, the second part of its key."""
    is_of_stage = asset.group in ("packing", "cards", "training") or asset.key.count("/") == 2
    return asset.key.split("/")[1] if is_of_stage else None


def _parts(assets: Sequence[JobAsset]) -> dict[str, int]:
    """For each asset, the largest number of changes between kinds of Dagster jobs on any path to it."""
    kinds = {asset.key: _kind(asset) for asset in assets}
    parts: dict[str, int] = {}
    for asset in assets:
        made = [key for key in asset.inputs if key in parts]
        parts[asset.key] = max((parts[key] + (kinds[key] != kinds[asset.key]) for key in made), default=0)
    return parts


def _kind(asset: JobAsset) -> str:
    """The kind of Dagster job that builds an asset."""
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
    if asset.job == "nextscale.jobs.tokenizer.pretrained:run":
        return "import_tokenizer"
    if asset.key == "evaluation/tokenizer" and "tokenizer/pixel" not in asset.inputs:
        return "evaluate_tokenizer"
    special = {"tokenizer/faces": "find_faces", "tokenizer/semantic": "train_semantic_encoder"}
    return special.get(asset.key, "train_tokenizer")
