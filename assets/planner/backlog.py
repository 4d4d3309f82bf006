"""What is left to do before the packs hold every discovered drop, and how much of it needs no training.

Read-only. New data that the image tokenizer is trained on makes it stale, and with it all tokens; a person
decides when that is worth a training.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass

import dagster as dg

from nextscale.assets.graph import job_assets
from nextscale.assets.home.locate import data_version, data_versions, find_drops
from nextscale.assets.home.pinned_listings import pin_listings
from nextscale.assets.home.project import Project
from nextscale.assets.job_asset import JobAsset
from nextscale.assets.planner.plan import StageStatus, statuses
from nextscale.assets.planner.status import FILES_CHANGED
from nextscale.assets.selection import select
from nextscale.infra.manifest import digest
from nextscale.jobs.sources.discover import raw_asset

PACKS = "+packs/*"
"""Every stage's packs, and everything they are made from."""

TRAININGS = frozenset(
    {
        "nextscale.jobs.semantic.train:run",
        "nextscale.jobs.tokenizer.train:run",
        "nextscale.jobs.train.run:run",
    }
)
"""Jobs that train weights: only a person starts them."""


@dataclass(frozen=True)
class Backlog:
    """Outputs that are not fresh, from the sources up to the packs."""

    ready: tuple[str, ...]
    """Keys of the assets with such outputs that need no training, inputs first."""
    trainings: tuple[str, ...]
    """Keys of the trainings that the rest is waiting for."""
    words: str
    """What is left to do, in one line."""
    state: str
    """Identifies the inputs of all this: the recipe, the drops and the trained weights."""


def find_backlog(project: Project, instance: dg.DagsterInstance) -> Backlog:
    """Return the work that remains before the packs cover all listed source files."""
    project = pin_listings(project)
    assets = select(job_assets(project.recipe), PACKS)
    wanted = {asset.key for asset in assets}
    behind = [s for s in statuses(project, instance) if s.asset in wanted and not s.is_usable]
    keys = {status.asset for status in behind}
    # An output that is built again in place may make the fresh outputs after it stale.
    if repeated := {f"{status.asset}+" for status in behind if status.why == FILES_CHANGED}:
        keys |= {asset.key for asset in select(assets, ",".join(repeated))}
    # Trainings that are not fresh, and everything made from them; inputs come first.
    waiting: set[str] = set()
    for asset in assets:
        if (asset.job in TRAININGS and asset.key in keys) or waiting & set(asset.inputs):
            waiting.add(asset.key)
    return Backlog(
        ready=tuple(asset.key for asset in assets if asset.key in keys - waiting),
        trainings=tuple(asset.key for asset in assets if asset.key in keys and asset.job in TRAININGS),
        words=_words(behind),
        state=_state(project, instance, assets),
    )


def _words(behind: Sequence[StageStatus]) -> str:
    """Such as `t2i/filtered: 2 missing, 1 stale; packs/pretrain: 1 stale`."""
    states: dict[str, Counter[str]] = {}
    for status in behind:
        states.setdefault(status.asset, Counter())[status.state] += 1
    return "; ".join(
        f"{key}: {', '.join(f'{number} {state}' for state, number in sorted(counts.items()))}"
        for key, counts in states.items()
    )


def _state(project: Project, instance: dg.DagsterInstance, assets: Sequence[JobAsset]) -> str:
    """A hash that changes with the recipe, the data and the trained weights, but not as outputs are made."""
    families, key = {asset.family for asset in assets}, project.namespace.key
    drops = {family: keys for family, keys in find_drops(project, instance).items() if family in families}
    versions = {family: data_versions(instance, key(raw_asset(family))) for family in drops}
    data = {drop: versions[f].get(drop) for f, keys in drops.items() for drop in keys}
    weights = {a.key: data_version(instance, key(a.key)) for a in assets if a.job in TRAININGS}
    code = {asset.key: asset.code_version(project.recipe) for asset in assets}
    return digest({"code": code, "data": data, "weights": weights})[:16]
