"""This module lists the checks of machines, models and plug-ins that precede the jobs of a run."""

from __future__ import annotations

import shlex
from collections.abc import Iterator, Sequence

from nextscale.assets.execution.cpu_check import check_cpu_precision
from nextscale.assets.execution.gpu_setup import check_gpu_setup_of, check_gpu_use_of
from nextscale.assets.execution.memory_check import check_gpus_of, check_main_memory_of
from nextscale.assets.execution.model_check import check_models_of
from nextscale.assets.execution.plugin_check import check_plugins_of
from nextscale.assets.graph import job_assets
from nextscale.assets.home.corrections import read_corrections
from nextscale.assets.home.project import Project
from nextscale.assets.job_asset import JobAsset
from nextscale.assets.selection import select
from nextscale.infra.errors import UserError


def check_needs(project: Project, assets: Sequence[JobAsset], but: JobAsset | None = None) -> Iterator[str]:
    """Check that the assets' jobs can run, download their models, and yield lines for the user meanwhile.

    Args:
        but: a training whose GPU memory is checked later, with the settings that it was given at launch.

    Raises:
        UserError: a machine, a model or a plug-in is unusable, a job does not fit into memory, or a job
            would use a record whose rejection is pending.
    """
    refuse_pending_rejections(project, assets)
    # Check this early, or a cluster without GPUs would get advice on GPU memory before it is rejected.
    if assets:
        project.launcher.require_ready(project.home, any(asset.resources.gpus for asset in assets))
    # Check the GPUs before the models, which take minutes to download.
    yield from check_gpu_setup_of(project, assets)
    yield from (f"warning: {line}" for line in check_gpu_use_of(project, assets))
    check_main_memory_of(project, assets)
    yield from (f"warning: {line}" for line in check_models_of(project, assets, runs=True))
    yield from check_gpus_of(project, assets, but)
    yield from check_cpu_precision(project.recipe) if assets else ()
    check_plugins_of(project, assets)


def refuse_pending_rejections(project: Project, assets: Sequence[JobAsset]) -> None:
    """Raise a `UserError` if an asset would pack or train on a family that has a pending rejection."""
    users = [one for one in assets if one.group in ("packing", "training")]
    actions = read_corrections(project.home).actions if users else ()
    if pending := [one for one in actions if (one.state, one.kind) == ("pending", "reject")]:
        upstream = select(job_assets(project.recipe), ",".join(f"+{one.key}" for one in users))
        read = {one.key.partition("/")[0] for one in upstream}
        if count := sum(len(one.records) for one in pending if one.family in read):
            what = f"{users[0].key} would use the records whose rejection is not applied yet ({count:,})"
            fix = f"Undo it, or run: nextscale correct --apply --home {shlex.quote(project.home)}"
            raise UserError(what, project.home, fix)
