"""This module finds the outputs that must still be built before the packs contain every discovered drop.

It separates the work that can start automatically from the work that needs a training, and it writes nothing.
Fitting a codebook counts as a training, because a new codebook makes all tokens and models stale.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass

import dagster as dg

from nextscale.assets.graph import job_assets
from nextscale.assets.home.locate import Locator, data_version, data_versions, find_drops
from nextscale.assets.home.pinned_listings import pin_listings
from nextscale.assets.home.project import Project
from nextscale.assets.job_asset import JobAsset
from nextscale.assets.planner.plan import StageStatus, statuses
from nextscale.assets.planner.status import FILES_CHANGED
from nextscale.assets.selection import select
from nextscale.infra.outputs.manifest import digest
from nextscale.jobs.discovery.discover import raw_asset

PACKS = "+packs/*"
"""The asset selection for the packs of every stage and all their upstream assets."""

TRAININGS = frozenset(
    {
        "nextscale.jobs.tokenize.semantic.train:run",
        "nextscale.jobs.tokenize.tokenizer.fit:run",
        "nextscale.jobs.tokenize.tokenizer.train:run",
        "nextscale.jobs.train.run:run",
    }
)
"""The entry points of the jobs that train or fit weights. Only a user starts these jobs, never a sensor."""


@dataclass(frozen=True)
class Backlog:
    """A summary of the outputs that must still be built, from the sources up to the packs."""

    ready: tuple[str, ...]
    """The keys of the assets that have pending outputs and wait for no training, in dependency order."""
    trainings: tuple[str, ...]
    """The keys of the pending trainings that the remaining assets are waiting for."""
    words: str
    """A one-line summary of the pending outputs, such as `t2i/filtered: 2 missing`."""
    state: str
    """A hash of the recipe, the drops and the trained weights, which identifies the inputs of this backlog.
    """


def find_backlog(project: Project, instance: dg.DagsterInstance) -> Backlog:
    """Return the work that remains before the packs cover all listed source files."""
    project = pin_listings(project)
    assets = select(job_assets(project.recipe), PACKS)
    wanted = {asset.key for asset in assets}
    behind = [s for s in statuses(project, instance) if s.asset in wanted and not s.is_usable]
    keys = {status.asset for status in behind}
    # An output that is built again in place may make the fresh outputs after it stale.
    if repeated := {f"{status.asset}+" for status in behind if status.why == FILES_CHANGED}:
        locator = Locator(project, find_drops(project, instance))
        places = (locator.find(asset.key, None) for asset in assets if asset.freezes)
        frozen = {place.asset.key for place in places if place and place.is_frozen}
        keys |= {asset.key for asset in select(assets, ",".join(repeated))} - frozen
    # Collect the pending trainings and their downstream assets. Inputs come first, so one pass is enough.
    waiting: set[str] = set()
    for asset in assets:
        if (asset.job in TRAININGS and asset.key in keys) or waiting & set(asset.inputs):
            waiting.add(asset.key)
    return Backlog(
        ready=tuple(asset.key for asset in assets if asset.key in keys - waiting),
        trainings=tuple(asset.key for asset in assets if asset.key in keys and asset.job in TRAININGS),
        words=_summarize(behind),
        state=_hash_inputs(project, instance, assets),
    )


def _summarize(behind: Sequence[StageStatus]) -> str:
    """Summarise the pending outputs in one line, as in `t2i/filtered: 2 missing; packs/pretrain: 1 stale`."""
    states: dict[str, Counter[str]] = {}
    for status in behind:
        states.setdefault(status.asset, Counter())[status.state] += 1
    return "; ".join(
        f"{key}: {', '.join(f'{number} {state}' for state, number in sorted(counts.items()))}"
        for key, counts in states.items()
    )


def _hash_inputs(project: Project, instance: dg.DagsterInstance, assets: Sequence[JobAsset]) -> str:
    """Return a hash of the recipe, the raw data and the trained weights. Other outputs do not affect it."""
    families, key = {asset.family for asset in assets}, project.namespace.key
    drops = {family: keys for family, keys in find_drops(project, instance).items() if family in families}
    versions = {family: data_versions(instance, key(raw_asset(family))) for family in drops}
    data = {drop: versions[f].get(drop) for f, keys in drops.items() for drop in keys}
    weights = {a.key: data_version(instance, key(a.key)) for a in assets if a.job in TRAININGS}
    code = {asset.key: asset.code_version(project.recipe, with_corrections=True) for asset in assets}
    return digest({"code": code, "data": data, "weights": weights})[:16]
