"""Keep the deprecated Dagster job `train_and_evaluate`, which ran all training stages in release 0.1.0."""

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
    """The Dagster hook that logs a deprecation warning after each step and names the jobs to use instead."""


def list_deprecated_jobs(project: Project, groups: Mapping[str, Sequence[JobAsset]]) -> list[DeprecatedJob]:
    """Return the deprecated jobs of a project, given the assets of each of its current jobs by name."""
    # Release 0.1.0 had no key prefixes, so nobody relies on this job in a project that has a prefix.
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
