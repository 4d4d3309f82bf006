"""This module determines whether each output is fresh, outdated, stale, missing or failed.

An output is fresh if its folder is finished, Dagster has a materialisation with exactly that content and code
version, and its checks passed. It is outdated if older code built it, but it is then still used. A trial's
materialisation of another output is ignored, so that a trial makes nothing stale. Importing this module does
not import Dagster.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import Literal

from nextscale.assets.graph import job_assets
from nextscale.assets.home.dagster_records import (
    CHECKS_TAG,
    MaterializationRecord,
    Records,
    is_exempt_from_checks,
)
from nextscale.assets.home.history.causes import why_outdated, why_stale
from nextscale.assets.home.locate import Locator
from nextscale.assets.home.project import Project
from nextscale.assets.job_asset import JobAsset
from nextscale.assets.partitions import Drops, partition_keys
from nextscale.infra.outputs.catalogue import SOURCE_CHANGED, Counts

State = Literal["fresh", "outdated", "stale", "missing", "failed", "running"]

FILES_CHANGED = "files of the source changed while it was built"
"""The reason shown for an output that is stale because source files changed while its job ran.

The output is stale even if the files have since been restored to their listed state.
"""


@dataclass(frozen=True)
class StageStatus:
    """The state of one output, with its record counts and its folder.

    - `fresh`: the output is up to date, and has passed its checks.
    - `missing`: the output was never built.
    - `stale`: the output was built from other settings or inputs.
    - `failed`: the output was built, but a check failed.
    - `outdated`: older code built the output from the same settings and inputs, and it is still in use.
    - `running`: a job is building the output. Only `nextscale status` and `Project.status` report this.
    """

    asset: str
    partition: str | None
    state: State
    counts: Counts | None
    folder: str | None
    earlier: str | None = None
    """The folder of the previously built output. It is set only while `folder` is not finished."""
    why: str = ""
    """The explanation for a stale or outdated output, which names the setting, input or version that differs.
    """

    @property
    def is_usable(self) -> bool:
        """Whether the output is fresh or outdated, so that a run reuses it without building it again."""
        return self.state in ("fresh", "outdated")


def all_statuses(project: Project, records: Records, drops: Drops | None = None) -> list[StageStatus]:
    """Return the state of every output, with explanations, in dependency order. This writes nothing.

    By default, the drops are taken from `records`.
    """
    drops = drops or records.drops()
    locator = Locator(project, drops)
    assets = {asset.key: asset for asset in job_assets(project.recipe)}
    locator.read_ahead(assets.values())
    found = []
    for asset in assets.values():
        if asset.partitioning == "none":
            found.append(status_of(records, locator, asset, None))
            continue
        made = {event.partition: event for event in records.latest_by_partition(asset.key)}
        wanted = partition_keys(asset.partitioning, asset.levels, drops[asset.family])
        found += [_status_past_trials(made.get(one), records, locator, asset, one) for one in wanted]
    return [_add_explanation(status, locator, assets[status.asset]) for status in found]


def status_of(records: Records, locator: Locator, asset: JobAsset, partition: str | None) -> StageStatus:
    """Return the state of one output, without working out why it is stale or outdated."""
    return _status_past_trials(records.latest(asset.key, partition), records, locator, asset, partition)


def needs_step(records: Records, locator: Locator, asset: JobAsset, partition: str | None) -> bool:
    """Return whether a run must execute an output's step, to build the output or only to record it.

    Dagster shows an asset's latest materialisation, so a run of the home's recipe also records its finished
    output again after a trial.
    """
    event = records.latest(asset.key, partition)
    if event and event.is_trial and asset.key not in locator.project.trial_assets:
        return True
    return not _status_from_event(event, locator, asset, partition).is_usable


def _status_past_trials(
    latest: MaterializationRecord | None,
    records: Records,
    locator: Locator,
    asset: JobAsset,
    partition: str | None,
) -> StageStatus:
    """Return the state of an output by its newest materialisation that is not a trial's of another output."""
    if latest is None or not latest.is_trial:
        return _status_from_event(latest, locator, asset, partition)
    for event in records.look_past_trials(asset.key, partition):
        status = _status_from_event(event, locator, asset, partition)
        if not event.is_trial or status.state != "stale":
            return status
    return _status_from_event(None, locator, asset, partition)


def _add_explanation(status: StageStatus, locator: Locator, asset: JobAsset) -> StageStatus:
    if status.state == "outdated":
        return replace(status, why=why_outdated(locator.place(asset.key, status.partition)))
    if status.state != "stale" or status.why:
        return status
    if status.counts is not None:
        return replace(status, why="finished, but not yet checked with the current recipe")
    return replace(status, why=why_stale(locator, asset, status.partition, status.earlier))


def _status_from_event(
    event: MaterializationRecord | None, locator: Locator, asset: JobAsset, partition: str | None
) -> StageStatus:
    """Return the state of an output from its folder and its latest materialisation, which may be None."""
    place = locator.find(asset.key, partition)
    if place and place.manifest and is_exempt_from_checks(place, event):
        return StageStatus(asset.key, partition, "outdated", place.manifest.counts, place.folder)
    if event is None or place is None or place.manifest is None:
        folder = place.folder if place else None
        name = event.fingerprint if event else None
        earlier = asset.folder(locator.project.home, partition, name) if name else None
        return StageStatus(asset.key, partition, "stale" if event else "missing", None, folder, earlier)
    tags = event.tags
    if SOURCE_CHANGED in place.manifest.metadata and tags.get(CHECKS_TAG) == "passed":
        counts = place.manifest.counts
        return StageStatus(asset.key, partition, "stale", counts, place.folder, why=FILES_CHANGED)
    # An output of older code may have been checked last by any version of its job, so accept them all.
    versions = (asset.version, *(asset.earlier_versions if place.older else ()))
    # An output that is stored under all of its family's corrections has them in its code version.
    checked = (
        replace(asset, version=one).code_version(locator.project.recipe, with_corrections=is_included)
        for one in versions
        for is_included in ((False, True) if asset.corrects_drops else (False,))
    )
    state: State = "stale"
    is_same_code = any(one == tags.get("dagster/code_version") for one in checked)
    if tags.get("dagster/data_version") == place.content and is_same_code:
        state = "failed" if tags.get(CHECKS_TAG) != "passed" else "outdated" if place.is_outdated else "fresh"
    return StageStatus(asset.key, partition, state, place.manifest.counts, place.folder)
