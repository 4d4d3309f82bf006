"""How assets are partitioned: by drop of a family's raw data, by resolution level (tokens), or by both."""

from __future__ import annotations

import warnings
from collections.abc import Mapping, Sequence
from typing import TYPE_CHECKING, Literal

from nextscale.assets.namespace import UNPREFIXED, Namespace
from nextscale.infra.document import Family
from nextscale.infra.families import FAMILIES as FAMILIES

if TYPE_CHECKING:
    import dagster as dg

Partitioning = Literal["none", "drop", "level", "drop_level"]

Drops = Mapping[Family, list[str]]
"""The drops of each family, in order."""

DROPS: dict[Family, dg.DynamicPartitionsDefinition]
"""Groups of shards in a family's source, as discovered. A drop is the unit that a person re-runs."""

SEPARATOR = "|"
"""Between drop and level in a partition key; the one Dagster uses."""


def __getattr__(name: str) -> object:
    """`DROPS` is made on first use: commands that only read a home do not import Dagster."""
    if name != "DROPS":
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    return globals().setdefault(name, {family: partitions_of("drop", family, ()) for family in FAMILIES})


def partitions_of(
    kind: Partitioning, family: Family, levels: Sequence[str], namespace: Namespace = UNPREFIXED
) -> dg.PartitionsDefinition[str] | None:
    """Dagster's definition of a partitioning."""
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
    """Every partition key of a partitioning, in order; `[None]` if there is only one output."""
    if kind == "none":
        return [None]
    if kind == "drop":
        return list(drops)
    if kind == "level":
        return list(levels)
    return [drop_level(drop, level) for level in levels for drop in drops]


def drop_level(drop: str, level: str) -> str:
    """The partition key of a drop's tokens at a level."""
    return f"{drop}{SEPARATOR}{level}"


def level_of(partition: str) -> str:
    """The level in a partition key that has one."""
    return partition.split(SEPARATOR)[-1]


def upstream_partitions(
    own: Partitioning,
    partition: str | None,
    upstream: Partitioning,
    drops: Sequence[str],
    levels: Sequence[str] = (),
) -> list[str | None]:
    """The partitions of an input that an output reads, in order.

    Args:
        own: the partitioning of the asset that reads; `none` if its drops belong to another family.
        partition: the partition being made.
        upstream: the partitioning of its input.
        drops: every drop of the input's family.
        levels: for an unpartitioned asset that reads tokens, the levels it reads.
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
    """The same mapping for the graph in Dagster's UI; None keeps Dagster's default."""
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
