"""Keep the Dagster jobs of earlier releases under their deprecated names.

`train_and_evaluate` ran all training stages in release 0.1.0. Up to release 0.7.0, the later parts of a split
job were numbered, as in `curate_edit_2`.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass

import dagster as dg

from nextscale.assets.home.project import Project
from nextscale.assets.job_asset import JobAsset
from nextscale.assets.planner.grouping import base_job_name, stage_of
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
    return [*_list_numbered_jobs(project, groups), *_list_all_stages_job(project, groups)]


def _list_numbered_jobs(project: Project, groups: Mapping[str, Sequence[JobAsset]]) -> list[DeprecatedJob]:
    """Return a job `<base name>_<number>` for each part of a split job but the first."""
    jobs, parts, names = [], Counter[str](), project.namespace
    for name, assets in groups.items():
        if stage_of(assets[0]):
            continue
        base_name = base_job_name(assets[0])
        parts[base_name] += 1
        if parts[base_name] > 1 and (old := f"{base_name}_{parts[base_name]}") not in groups:
            advice = f"{names.name(old)} is deprecated: use {names.name(name)}"
            description = f"{advice}, which builds the same assets."
            jobs.append(DeprecatedJob(old, list(assets), description, _build_warning_hook(advice)))
    return jobs


def _list_all_stages_job(project: Project, groups: Mapping[str, Sequence[JobAsset]]) -> list[DeprecatedJob]:
    """Return the job `train_and_evaluate` in a list, which is empty if the project does not need the job."""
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
    description = f"{advice}. This job runs all of them at once."
    assets = [asset for _, asset in stages]
    return [DeprecatedJob(_ALL_STAGES, assets, description, _build_warning_hook(advice))]


def _build_warning_hook(advice: str) -> dg.HookDefinition:
    """Build a Dagster hook that logs `advice` as a deprecation warning after each step."""

    @dg.success_hook
    def deprecated(context: dg.HookContext) -> None:
        context.log.warning(advice)
        warn(OldSpelling(advice))

    return deprecated
