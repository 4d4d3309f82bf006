"""This module warns about stages that a bug in release 0.1.1 trained on only some of each step's packs.

The settings that triggered the bug are in no fingerprint, so a new job version cannot single out the affected
stages.
"""

from __future__ import annotations

import posixpath
from collections.abc import Iterator

from nextscale.assets.home.project import Project
from nextscale.jobs.train.settings import _ALL_PACKS, _LOSSY_FROM


def describe_lost_packs(project: Project, key: str, folder: str | None) -> Iterator[str]:
    """Yield a warning if release 0.1.1 trained the stage in `folder` on only some of each step's packs.

    The bug required optimizer offloading and a ZeRO stage above 1. This function assumes that the current
    recipe still has the settings that the stage was trained with.
    """
    stage = project.recipe.stages.get(key.removeprefix("training/"))
    if not (folder and stage and stage.offload_optimizer and stage.zero_stage > 1):
        return
    manifest = project.find_manifest(folder) if stage.packs_per_step > stage.workers else None
    figures = manifest.metadata if manifest else {}
    if figures.get("trained_parameters", 0) > _LOSSY_FROM and _ALL_PACKS not in figures:
        yield (
            f"warning: with offload_optimizer and zero_stage {stage.zero_stage}, release 0.1.1 trained {key} "
            f"on only some packs of each step. To train it again, move {posixpath.dirname(folder)} elsewhere"
        )
