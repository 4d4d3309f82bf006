"""Hold a metric's values for each compared variant and seed, and format them and their differences."""

from __future__ import annotations

import math
from dataclasses import dataclass
from statistics import fmean, stdev

from nextscale.jobs.recipe.variants_section import BASELINE


@dataclass(frozen=True)
class SeedValues:
    """The values of one metric for one variant, across seeds."""

    values: dict[int, float]
    """The metric's value for each seed."""
    is_shared: bool
    """Whether all values come from a single output, such as a shared tokenizer, so that they have no spread.
    """

    @property
    def mean(self) -> float:
        """The mean of the values across seeds."""
        return fmean(self.values.values())

    @property
    def deviation(self) -> float | None:
        """The sample standard deviation across seeds, or None without two independent measurements."""
        return None if self.is_shared else stdev(self.values.values())

    def minus(self, other: SeedValues) -> SeedValues | None:
        """Return this metric's values minus `other`'s, seed by seed, or None if they share no seed."""
        found = {seed: one - other.values[seed] for seed, one in self.values.items() if seed in other.values}
        return SeedValues(found, len(found) < 2 or (self.is_shared and other.is_shared)) if found else None

    @property
    def interval(self) -> tuple[float, float] | None:
        """The 95% t-interval of the mean, or None without two independent measurements."""
        if self.deviation is None:
            return None
        from scipy.special import stdtrit

        count = len(self.values)
        reach = float(stdtrit(count - 1, 0.975)) * self.deviation / math.sqrt(count)
        return self.mean - reach, self.mean + reach


@dataclass(frozen=True)
class Metric:
    """One row of the comparison table: a metric of one asset, with its values for each variant."""

    asset: str
    name: str
    samples: dict[str, SeedValues]
    """The metric's values by variant name. Variants that lack the metric are left out."""
    baseline: str = BASELINE
    incomparable: frozenset[str] = frozenset()
    """The variants that measured the metric on other documents, or in another way, than the baseline."""
    too_short: frozenset[str] = frozenset()
    """The models whose value is a training loss over too few batches to be compared."""

    def difference(self, variant: str) -> SeedValues | None:
        """Return a variant's per-seed differences from the baseline.

        The result is None for the baseline itself, if either lacks the metric, if they are incomparable, or
        if either training is too short.
        """
        if (
            variant in (self.baseline, *self.incomparable)
            or not {variant, self.baseline} <= self.samples.keys()
            or self.too_short & {variant, self.baseline}
        ):
            return None
        return self.samples[variant].minus(self.samples[self.baseline])

    def cell(self, variant: str, seeds: int) -> str:
        """Format a variant's mean and standard deviation as a table cell, such as `0.512 ± 0.013`.

        If fewer than `seeds` values exist, their number is appended, as in `(n=2)`.
        """
        if (sample := self.samples.get(variant)) is None:
            return ""
        spread = "" if sample.deviation is None else f" ± {sample.deviation:{self._form}}"
        count = f" (n={len(sample.values)})" if len(sample.values) < seeds else ""
        return f"{sample.mean:{self._form}}{spread}{count}"

    def difference_cell(self, variant: str) -> str:
        """Format a variant's difference from the baseline as a table cell: `+0.031 (+0.002 to +0.060) *`.

        The parentheses hold the 95% interval, and the asterisk marks an interval that excludes 0.
        """
        if variant in self.too_short:
            return "too few steps"
        if (found := self.difference(variant)) is None:
            return "not comparable" if variant in self.incomparable else ""
        if not any(found.values.values()):
            return "same"
        text = f"{found.mean:+{self._form}}"
        if found.interval:
            low, high = found.interval
            text += f" ({low:+{self._form}} to {high:+{self._form}})" + " *" * (low > 0 or high < 0)
        return text

    @property
    def _form(self) -> str:
        largest = max(abs(sample.mean) for sample in self.samples.values())
        return ",.1f" if largest >= 100 else ".2f" if largest >= 10 else ".3f"
