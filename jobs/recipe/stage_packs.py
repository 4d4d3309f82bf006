"""Derive from a recipe how a stage's packs are rebalanced, and whether two stages have equal packs."""

from __future__ import annotations

from nextscale.jobs.pack.settings import Rebalancing
from nextscale.jobs.recipe import Recipe


def find_rebalancing(recipe: Recipe, stage: str) -> Rebalancing | None:
    """Return the limits on the shares of a stage's portions, or None if the stage has no `readings`."""
    packed, own = recipe.packed_stages[stage], recipe.stages[stage]
    if not packed.readings:
        return None
    replayed = tuple(name for name in packed.mixture if name not in own.mixture)
    return Rebalancing(max_oversampling=packed.readings.limit_oversampling(own.portions), fixed=replayed)


def have_equal_packs(recipe: Recipe, first: str, second: str) -> bool:
    """Return whether two stages pack the same documents in the same way."""

    def describe(name: str) -> object:
        stage = recipe.packed_stages[name]
        packing = stage.packing.model_dump(exclude={"min_balance"})
        weights = list(stage.mixture.items())  # Their order decides which portion gets a document.
        return weights, stage.portions, stage.dialogue, stage.drops, packing, find_rebalancing(recipe, name)

    return describe(first) == describe(second)
