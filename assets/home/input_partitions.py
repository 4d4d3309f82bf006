"""Which partitions of its inputs an output is made from."""

from __future__ import annotations

from collections.abc import Mapping

from nextscale.assets.job_asset import JobAsset
from nextscale.assets.partitions import FAMILIES, Drops, Partitioning, upstream_partitions
from nextscale.infra.document import Family
from nextscale.infra.errors import UserError
from nextscale.jobs.sources.discover import raw_asset


class NotReadyError(UserError):
    """An input is not finished yet, so the output made from it has no place yet."""


def partitions_read(
    asset: JobAsset, partition: str | None, key: str, assets: Mapping[str, JobAsset], drops: Drops
) -> list[str | None]:
    """The partitions of the input `key` that an output is made from.

    Raises:
        NotReadyError: a drop that the recipe names does not exist.
    """
    upstream, family = input_partitioning(key, assets)
    own = asset.partitioning if family == asset.family else "none"
    read = drops[family]
    if asset.drops is not None:
        families = dict.fromkeys(input_partitioning(one, assets)[1] for one in asset.inputs)
        known = [drop for one in families for drop in drops[one]]
        if unknown := sorted(set(asset.drops) - set(known)):
            fix = f"Drops are {', '.join(known) or 'not discovered yet'}"
            raise NotReadyError(f"the recipe names unknown drops: {', '.join(unknown)}", asset.key, fix)
        read = [drop for drop in read if drop in asset.drops] or read
    return upstream_partitions(own, partition, upstream, read, asset.levels_read.get(key, ()))


def input_partitioning(key: str, assets: Mapping[str, JobAsset]) -> tuple[Partitioning, Family]:
    """How an input, which may be raw data, is partitioned, and by which family's drops."""
    if (family := raw_family(key)) is not None:
        return "drop", family
    return assets[key].partitioning, assets[key].family


def raw_family(key: str) -> Family | None:
    """The family whose raw data a key refers to, or None."""
    return next((family for family in FAMILIES if key == raw_asset(family)), None)
