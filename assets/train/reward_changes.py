"""This module reads and describes how each reward changed, from an output of `evaluation/rl/rewards`."""

from __future__ import annotations

import math
from dataclasses import dataclass

from nextscale.infra.outputs.manifest import Manifest


@dataclass(frozen=True)
class RewardChange:
    """One reward's mean score before and after GRPO. The means are NaN with fewer than two scored pairs."""

    name: str
    weight: float
    pairs: int
    """The number of prompts and seeds for which the images of both models have a score."""
    before: float = math.nan
    after: float = math.nan
    difference: float = math.nan
    low: float = math.nan
    high: float = math.nan
    """The upper end of the 95% interval of `difference`, as `low` is the lower end."""

    @property
    def is_measured(self) -> bool:
        """Whether enough images have a score for an interval."""
        return not math.isnan(self.difference)

    @property
    def is_worse(self) -> bool:
        """Whether the score clearly fell: the whole interval is below 0."""
        return self.high < 0

    def describe(self) -> str:
        """Format the means and their difference, as in `0.101 → 0.113, +0.012 (95%: +0.004 to +0.020)`."""
        if not self.is_measured:
            return "too few images have a score"
        # Show enough decimals for the sign of the interval's nearer end to be visible.
        nearest = min(abs(self.low), abs(self.high)) or 1
        decimals = min(6, max(3, -math.floor(math.log10(nearest))))
        before, after = (f"{value:.{decimals}f}" for value in (self.before, self.after))
        difference, low, high = (f"{value:+.{decimals}f}" for value in (self.difference, self.low, self.high))
        return f"{before} → {after}, {difference} (95%: {low} to {high})"


def describe_variety(manifest: Manifest) -> list[str]:
    """Return a line for each reward that has measured the mean distance between the images of one prompt."""
    lines = []
    for name, one in sorted(manifest.metadata.get("variety", {}).items()):
        before, after = one["before"], one["after"]
        # Identical images have a distance of zero or a rounding error, to which a ratio means nothing.
        ratio = f", {after / before:.2f} times as much" if round(before, 3) else ""
        lines.append(f"variety by {name}: {before:.3f} → {after:.3f}{ratio}")
    return lines


def read_changes(manifest: Manifest) -> list[RewardChange]:
    """Return the change of every reward, the optimised rewards first."""
    changes = [RewardChange(name, **values) for name, values in manifest.metadata["rewards"].items()]
    return sorted(changes, key=lambda one: (not one.weight, one.name))
