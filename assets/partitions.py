"""This module defines how assets are partitioned: by drop of raw data, by resolution level, or by both."""

from __future__ import annotations

import warnings
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Literal

from nextscale.assets.namespace import UNPREFIXED, Namespace
from nextscale.infra.families import FAMILIES as FAMILIES
from nextscale.infra.outputs.document import Family

if TYPE_CHECKING:
    import dagster as dg

Partitioning = Literal["none", "drop", "level", "drop_level"]

Drops = Mapping[Family, list[str]]
"""A mapping from each family to the ordered names of its drops (data partitions)."""

DROPS: dict[Family, dg.DynamicPartitionsDefinition]
"""Dagster's dynamic partitions for each family's drops.

A drop is a group of shards that discovery found in the source. It is the unit that a user runs again.
"""

SEPARATOR = "|"
"""The separator between the drop and the level in a partition key. It must match Dagster's separator."""


def __getattr__(name: str) -> object:
    """Create `DROPS` on first use, so that commands which only read a home do not import Dagster."""
    if name != "DROPS":
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    return globals().setdefault(name, {family: partitions_of("drop", family, ()) for family in FAMILIES})


def partitions_of(
    kind: Partitioning, family: Family, levels: Sequence[str], namespace: Namespace = UNPREFIXED
) -> dg.PartitionsDefinition[str] | None:
    """Return Dagster's partitions definition for a kind of partitioning, or None for `"none"`."""
    import dagster as dg

    if kind == "none":
        return None
    by_drop = dg.DynamicPartitionsDefinition(name=namespace.drops(family))
    if kind == "drop":
        return by_drop
    by_level = dg.StaticPartitionsDefinition(list(levels))
    if kind == "level":
        return by_level
    return dg.MultiPartitionsDefinition({"drop": by_drop, "level": by_level})


def partition_keys(kind: Partitioning, levels: Sequence[str], drops: Sequence[str]) -> list[str | None]:
    """Return all partition keys of a partitioning in order, or `[None]` for an unpartitioned asset."""
    if kind == "none":
        return [None]
    if kind == "drop":
        return list(drops)
    if kind == "level":
        return list(levels)
    return [drop_level(drop, level) for level in levels for drop in drops]


def drop_level(drop: str, level: str) -> str:
    """Return the partition key `<drop>|<level>` for the tokens of a drop at a resolution level."""
    return f"{drop}{SEPARATOR}{level}"


def level_of(partition: str) -> str:
    """Return the resolution level in a partition key of the form `<level>` or `<drop>|<level>`."""
    return partition.split(SEPARATOR)[-1]


def upstream_partitions(
    own: Partitioning,
    partition: str | None,
    upstream: Partitioning,
    drops: Sequence[str],
    levels: Sequence[str] = (),
) -> list[str | None]:
    """Return the partition keys of an input asset that an output reads, in order.

    Args:
        own: the partitioning of the asset that reads. Pass `none` if its drops belong to another family.
        partition: the partition that is being built.
        upstream: the partitioning of the input asset.
        drops: all drops of the input's family.
        levels: the levels to read, if an unpartitioned asset reads tokens.
    """
    if upstream == "none":
        return [None]
    if upstream == "level":
        return list(levels) if partition is None else [level_of(partition)]
    if own in ("none", "level"):
        return partition_keys(upstream, levels, drops)
    assert partition is not None
    return [partition.split(SEPARATOR)[0]] if upstream == "drop" else [partition]


def dagster_mapping(own: Partitioning, upstream: Partitioning) -> dg.PartitionMapping | None:
    """Return the mapping from an asset's partitions to an input's, or None for Dagster's default.

    This is the equivalent of `upstream_partitions` for the graph in Dagster's UI.
    """
    import dagster as dg

    if upstream == "none":
        return None
    if own == "none" or (own, upstream) == ("level", "drop"):
        return dg.AllPartitionMapping()
    if own == "drop_level" and upstream in ("drop", "level"):
        with warnings.catch_warnings():
            # Dagster warns on every load that this mapping is in beta; we pin Dagster's version.
            warnings.simplefilter("ignore", dg.BetaWarning)
            return dg.MultiToSingleDimensionPartitionMapping(partition_dimension_name=upstream)
    return None
