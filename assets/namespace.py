"""The names of a project's definitions in Dagster, which others in the same deployment must not share."""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import TYPE_CHECKING

from nextscale.infra.document import Family
from nextscale.infra.errors import UserError

if TYPE_CHECKING:
    import dagster as dg


@dataclass(frozen=True)
class Namespace:
    """Puts a prefix before every name that Dagster sees. Homes, fingerprints and selections never have it.

    Raises:
        UserError: Dagster does not allow the prefix in the name of a job.
    """

    prefix: tuple[str, ...] = ()
    pools: Mapping[str, str] = field(default_factory=dict, hash=False)
    """Other names for some pools, such as those that a deployment already has."""

    def __post_init__(self) -> None:
        for part in self.prefix:
            if not isinstance(part, str) or not re.fullmatch(r"\w+", part, re.ASCII):
                raise UserError(f"{part!r} is not a valid name", "key_prefix", "Use letters, digits and _")

    def key(self, asset: str) -> dg.AssetKey:
        """An asset's key: `cats/t2i/filtered`."""
        import dagster as dg

        return dg.AssetKey([*self.prefix, *asset.split("/")])

    def name(self, name: str) -> str:
        """The name of a job, op, group, sensor or schedule: `cats_curate_t2i`."""
        return "_".join([*self.prefix, name])

    def drops(self, family: Family) -> str:
        """The name of a family's dynamic partitions."""
        return self.name(f"{family}_drops")

    def pool(self, pool: str) -> str:
        """The name of a concurrency pool."""
        return self.pools.get(pool) or self.name(pool)


UNPREFIXED = Namespace()
