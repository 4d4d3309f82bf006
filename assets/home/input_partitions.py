"""This module determines which partitions of its input assets an output is built from."""

from __future__ import annotations

from collections.abc import Mapping

from nextscale.assets.job_asset import JobAsset
from nextscale.assets.partitions import FAMILIES, Drops, Partitioning, upstream_partitions
from nextscale.infra.errors import UserError
from nextscale.infra.outputs.document import Family
from nextscale.jobs.discovery.discover import raw_asset


class NotReadyError(UserError):
    """An error that means an output's folder cannot be computed yet, because an input is not finished."""


def partitions_read(
    asset: JobAsset, partition: str | None, key: str, assets: Mapping[str, JobAsset], drops: Drops
) -> list[str | None]:
    """Return the partition keys of the input asset `key` that one output of `asset` reads.

    Raises:
        NotReadyError: the recipe names a drop that does not exist.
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
    """Return the partitioning of an asset or of raw data, and the family whose drops it uses."""
    if (family := raw_family(key)) is not None:
        return "drop", family
    return assets[key].partitioning, assets[key].family


def raw_family(key: str) -> Family | None:
    """Return the family of a raw data key such as `raw/t2i`, or None for any other asset key."""
    return next((family for family in FAMILIES if key == raw_asset(family)), None)
