"""Warn before a run whose outputs will clearly not fit on the home's disk."""

from __future__ import annotations

import shutil
from collections import Counter, defaultdict
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING, NamedTuple

from nextscale.infra.files import storage
from nextscale.infra.hardware.gpu_presence import may_have_gpu
from nextscale.pipelines.workspace.work_estimate import estimate_work

if TYPE_CHECKING:
    from nextscale.assets.home.project import Project
    from nextscale.assets.job_asset import JobAsset
    from nextscale.assets.planner.status import StageStatus
    from nextscale.jobs.plan.estimate.work import Work
    from nextscale.pipelines.workspace.home import Workspace

MARGIN = 1.3
"""The factor by which an estimate must exceed the free space. Estimates of bytes are about this accurate."""

_SOURCE_FACTOR = 20
"""An upper bound on the bytes of a run's data, as a multiple of the bytes of its sources."""

_MIN_RECORD_BYTES = 100e3
"""The least size of a record for that bound. A list of URLs is much smaller than its downloads."""

_CPU_TRAINING_BYTES, _GPU_TRAINING_BYTES = 10e9, 250e9
"""Upper bounds on the checkpoints of a training, on CPUs and on GPUs."""


def warn_about_space(
    workspace: Workspace, works: Sequence[Work], fractions: Mapping[str, float]
) -> list[str]:
    """Return a warning for each disk whose free space some assets clearly exceed.

    Args:
        fractions: the fraction of each asset's outputs that is to be built, by asset key.
    """
    from nextscale.assets.graph import job_assets

    areas, by_disk = {one.key: one.area for one in job_assets(workspace.recipe)}, defaultdict(list)
    for work in works:
        if work.step.key in fractions and (disk := _find_disk(workspace.home, areas[work.step.key])):
            by_disk[disk.device].append((disk, work))
    warnings = []
    for pairs in by_disk.values():
        disk, sizes = pairs[0][0], {one.step.key: one.bytes * fractions[one.step.key] for _, one in pairs}
        needed = sum(sizes.values()) + max(one.scratch_bytes for _, one in pairs)
        if needed > MARGIN * disk.free:
            largest = sorted(sizes, key=lambda key: -sizes[key])[:3]
            parts = ", ".join(f"{key} {_format_bytes(sizes[key])}" for key in largest)
            warnings.append(
                f"the run will write about {_format_bytes(needed)} ({parts}), but the disk of {disk.folder} "
                f"has only {_format_bytes(disk.free)} free. Free some space, or choose another --home. A run "
                "that fills the disk stops, and can be resumed"
            )
    return warnings


def check_space_for_run(workspace: Workspace, project: Project, pending: Sequence[StageStatus]) -> list[str]:
    """Return a warning if the outputs that a run has yet to build will clearly not fit on the home's disk.

    The estimate takes seconds, so it is made only if a crude upper bound exceeds the free space.
    """
    from nextscale.assets.graph import job_assets

    assets, home = {one.key: one for one in job_assets(workspace.recipe)}, workspace.home
    disks = [disk for key in {one.asset for one in pending} if (disk := _find_disk(home, assets[key].area))]
    if not disks:
        return []
    # With sharing, a curation stage that is built again refers to the images that it has stored before.
    shared = ("curation",) if workspace.recipe.share_images is not False else ()
    new = Counter(
        one.asset
        for one in pending
        if one.state == "missing" or not assets[one.asset].group.startswith(shared)
    )
    fractions = {key: count / _count_outputs(assets[key], project) for key, count in new.items()}
    if _bound_bytes(project, [(assets[key], one) for key, one in fractions.items()]) <= min(
        one.free for one in disks
    ):
        return []
    actual = replace(workspace, recipe=workspace.recipe.model_copy(update={"expected": {}}))
    return warn_about_space(workspace, estimate_work(actual), fractions)


class _Disk(NamedTuple):
    """The file system of a folder, and its free bytes."""

    folder: Path
    device: int
    free: int


def _find_disk(home: str, area: str) -> _Disk | None:
    """Return the disk of a folder of the home, which may be a link and need not exist yet.

    The result is None for a bucket, and for a network file system that does not report its size.
    """
    if storage.is_remote(home):
        return None
    with suppress(OSError):
        own = Path(home, area).absolute()
        folder = next(one for one in (own, *own.parents) if one.exists())
        if (usage := shutil.disk_usage(folder)).total:
            return _Disk(folder, folder.stat().st_dev, usage.free)
    return None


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
