"""This module prefixes a project's names in Dagster, so that several projects can share a deployment."""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from nextscale.infra.errors import UserError
from nextscale.infra.outputs.document import Family

if TYPE_CHECKING:
    import dagster as dg


@dataclass(frozen=True)
class Namespace:
    """The prefix that a project adds to all its names in Dagster, such as asset keys, jobs and pools.

    Paths in the home, fingerprints and asset selections never include the prefix.

    Raises:
        UserError: the prefix has a character that Dagster does not allow in a job's name.
    """

    prefix: tuple[str, ...] = ()
    pools: Mapping[str, str] = field(default_factory=dict, hash=False)
    """Replacement names for concurrency pools, for example to use the pools that a deployment already has."""

    def __post_init__(self) -> None:
        for part in self.prefix:
            if not isinstance(part, str) or not re.fullmatch(r"\w+", part, re.ASCII):
                raise UserError(f"{part!r} is not a valid name", "key_prefix", "Use letters, digits and _")

    def key(self, asset: str) -> dg.AssetKey:
        """Return an asset's Dagster key with the prefix, such as `cats/t2i/filtered`."""
        import dagster as dg

        return dg.AssetKey([*self.prefix, *asset.split("/")])

    def name(self, name: str) -> str:
        """Add the prefix to the name of a job, op, group, sensor or schedule, as in `cats_curate_t2i`."""
        return "_".join([*self.prefix, name])

    def drops(self, family: Family) -> str:
        """Return the name of the dynamic partitions in which Dagster lists a family's drops."""
        return self.name(f"{family}_drops")

    def pool(self, pool: str) -> str:
        """Return the Dagster name of a concurrency pool: its replacement name, or else the prefixed name."""
        return self.pools.get(pool) or self.name(pool)


UNPREFIXED = Namespace()
