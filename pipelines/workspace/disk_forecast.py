"""Warn before a run whose outputs will clearly not fit on the home's disk."""

from __future__ import annotations

import shutil
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING

from nextscale.infra.files import storage
from nextscale.infra.hardware.gpu_presence import may_have_gpu
from nextscale.pipelines.workspace.work_estimate import estimate_bytes

if TYPE_CHECKING:
    from nextscale.assets.home.project import Project
    from nextscale.assets.job_asset import JobAsset
    from nextscale.assets.planner.status import StageStatus
    from nextscale.pipelines.workspace.home import Workspace

MARGIN = 1.3
"""The factor by which an estimate must exceed the free space. Estimates of bytes are about this accurate."""

_SOURCE_FACTOR, _MIN_RECORD_BYTES = 20, 100e3
"""A run's data takes less than this multiple of its sources, whose records count as at least this large."""

_CPU_TRAINING_BYTES, _GPU_TRAINING_BYTES = 10e9, 1e12
"""Upper bounds on the checkpoints of a training."""


def read_free_bytes(home: str) -> int | None:
    """Return the free space on a home's disk, or None for a bucket. The home need not exist yet."""
    if storage.is_remote(home):
        return None
    folder = Path(home).absolute()
    try:
        return shutil.disk_usage(next(one for one in (folder, *folder.parents) if one.exists())).free
    except OSError:
        return None


def warn_about_space(home: str, planned: Mapping[str, float]) -> list[str]:
    """Return a warning if the bytes that are planned for the assets clearly exceed the home's free space."""
    free, needed = read_free_bytes(home), sum(planned.values())
    if free is None or needed <= MARGIN * free:
        return []
    largest = sorted(planned, key=lambda key: -planned[key])[:3]
    parts = ", ".join(f"{key} {_format_bytes(planned[key])}" for key in largest)
    return [
        f"the run will write about {_format_bytes(needed)} ({parts}), but the disk of {home} has only "
        f"{_format_bytes(free)} free. Free some space, or choose another --home. A run that fills the disk "
        "stops, and can be resumed"
    ]


def check_space_for_run(workspace: Workspace, project: Project, pending: Sequence[StageStatus]) -> list[str]:
    """Return a warning if the outputs that a run has yet to build will clearly not fit on the home's disk.

    The estimate takes seconds, so it is made only if a crude upper bound exceeds the free space.
    """
    from nextscale.assets.graph import job_assets

    if not pending or (free := read_free_bytes(workspace.home)) is None:
        return []
    assets = {one.key: one for one in job_assets(workspace.recipe)}
    # A curation stage that is built again refers to the images that it has stored before.
    new = [
        one for one in pending if one.state == "missing" or not assets[one.asset].group.startswith("curation")
    ]
    fractions = {
        key: count / _count_outputs(assets[key], project)
        for key, count in Counter(one.asset for one in new).items()
    }
    if _bound_bytes(project, [(assets[key], one) for key, one in fractions.items()]) <= free:
        return []
    sizes = estimate_bytes(replace(workspace, recipe=workspace.recipe.model_copy(update={"expected": {}})))
    return warn_about_space(workspace.home, {key: sizes.get(key, 0) * one for key, one in fractions.items()})


def _count_outputs(asset: JobAsset, project: Project) -> int:
    drops = len(project.find_listings(asset.family)) if asset.partitioning.startswith("drop") else 1
    return max(1, drops) * max(1, len(asset.levels))


def _bound_bytes(project: Project, pending: Sequence[tuple[JobAsset, float]]) -> float:
    """Return a crude upper bound on the bytes of some assets, of each of which a fraction is to be built."""
    bound = sum(
        _CPU_TRAINING_BYTES if asset.resources.gpus == 0 or not may_have_gpu() else _GPU_TRAINING_BYTES
        for asset, _ in pending
        if asset.is_training
    )
    fraction = max((one for asset, one in pending if not asset.is_training), default=0)
    for family in project.recipe.sources.given() if fraction else ():
        for listing in filter(None, map(project.find_manifest, project.find_listings(family).values())):
            size = max(listing.metadata.get("bytes", 0), listing.counts.total * _MIN_RECORD_BYTES)
            bound += _SOURCE_FACTOR * fraction * size
    return bound


def _format_bytes(size: float) -> str:
    return f"{size / 1e9:,.1f} GB" if size >= 1e9 else f"{size / 1e6:,.0f} MB"
