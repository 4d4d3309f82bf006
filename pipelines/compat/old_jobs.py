"""The Dagster job `train_and_evaluate`, which release 0.1.0 had instead of one job for each stage."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass

import dagster as dg

from nextscale.assets.home.project import Project
from nextscale.assets.job_asset import JobAsset
from nextscale.assets.planner.grouping import stage_of
from nextscale.infra.notices import OldSpelling, warn

_ALL_STAGES = "train_and_evaluate"


@dataclass(frozen=True)
class DeprecatedJob:
    """A Dagster job that is kept for the scripts and schedules that name it."""

    name: str
    assets: list[JobAsset]
    description: str
    hook: dg.HookDefinition
    """Warns after each step, and names the jobs to use instead."""


def list_deprecated_jobs(project: Project, groups: Mapping[str, Sequence[JobAsset]]) -> list[DeprecatedJob]:
    """Return the deprecated jobs of a project, given the assets of each of its current jobs by name."""
    # Release 0.1.0 had no prefixes, so nobody relies on its job under one.
    if _ALL_STAGES in groups or not project.recipe.stages or project.namespace.prefix:
        return []
    stages = [
        (name, asset)
        for name in groups
        for asset in groups[name]
        if stage_of(asset) and asset.group != "benchmarks"
    ]
    advice = f"{_ALL_STAGES} is deprecated: use {', then '.join(dict(stages))}"

    @dg.success_hook
    def deprecated(context: dg.HookContext) -> None:
        context.log.warning(advice)
        warn(OldSpelling(advice))

    description = f"{advice}. This job runs all of them at once."
    return [DeprecatedJob(_ALL_STAGES, [asset for _, asset in stages], description, deprecated)]
