"""Estimate by how much two models differ on the same documents, with a 95% interval.

Documents differ far more from each other than models do. Subtracting the models' values document by document
removes that spread. The interval covers the choice of the documents, but not the seed of a training.
"""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Sequence
from dataclasses import dataclass
from statistics import NormalDist, fmean
from typing import Literal, NamedTuple

Verdict = Literal["better", "worse", "within noise", "same", "too few to tell"]

_QUANTILE = 0.975

_NEGLIGIBLE = 0.0005
"""The size below which a difference vanishes in a value with three decimals."""

_MIN_DOCUMENTS = 5
"""The number of documents below which an interval that includes 0 says too little to call it noise."""


class Observation(NamedTuple):
    """A model's value of a metric on one document."""

    value: float
    weight: float
    """The document's weight in the mean, such as its number of tokens."""
    origin: str
    """The image or video that the document was made from. Documents of one origin are not independent."""


@dataclass(frozen=True)
class PairedDifference:
    """The mean of a model's values minus a baseline's values, over the same documents."""

    mean: float
    interval: tuple[float, float] | None
    """The 95% interval of the mean, or None if there are too few documents."""
    documents: int
    verdict: Verdict

    def describe(self) -> str:
        """Format the mean and its interval, as in `-0.031 (-0.060 to -0.002)`. "same" needs no numbers."""
        if self.verdict == "same":
            return ""
        form = "+z.4f" if 0 < abs(self.mean) < 0.005 else "+z.3f"
        ends = f" ({self.interval[0]:{form}} to {self.interval[1]:{form}})" if self.interval else ""
        return f"{self.mean:{form}}{ends}"


def average(observations: Sequence[Observation]) -> float:
    """Return the weighted mean of some observations."""
    return fmean([one.value for one in observations], [one.weight for one in observations])


def estimate_difference(
    pairs: Sequence[tuple[Observation, Observation]], *, lower_is_better: bool, is_binary: bool = False
) -> PairedDifference:
    """Estimate the difference between two models from at least one pair of `(baseline, model)` observations.

    Args:
        lower_is_better: whether the metric is a loss or an error.
        is_binary: whether each value is 0 or 1, for wrong or right.
    """
    differences = [old._replace(value=new.value - old.value) for old, new in pairs]
    mean = average(differences)
    interval = _bound_accuracy_change(differences) if is_binary else _bound_mean(differences, mean)
    verdict: Verdict = "within noise" if len(pairs) >= _MIN_DOCUMENTS else "too few to tell"
    if interval is None:
        verdict = "too few to tell"
    elif max(map(abs, interval)) < _NEGLIGIBLE:
        verdict = "same"
    elif interval[0] > 0 or interval[1] < 0:
        verdict = "better" if (mean < 0) == lower_is_better else "worse"
    return PairedDifference(mean, interval, len(pairs), verdict)


def _bound_mean(differences: Sequence[Observation], mean: float) -> tuple[float, float] | None:
    """Return the t-interval of a weighted mean, with each origin as one independent draw."""
    residuals = defaultdict[str, float](float)
    for one in differences:
        residuals[one.origin] += one.weight * (one.value - mean)
    if (count := len(residuals)) < 2:
        return None
    from scipy.special import stdtrit  # This import is slow.

    squares = sum(one**2 for one in residuals.values()) * count / (count - 1)
    margin = (
        float(stdtrit(count - 1, _QUANTILE)) * math.sqrt(squares) / sum(one.weight for one in differences)
    )
    return mean - margin, mean + margin


def _bound_accuracy_change(differences: Sequence[Observation]) -> tuple[float, float]:
    """Return the interval of a difference between paired proportions.

    Half a test is added to each of the four outcomes (the Agresti-Min interval). A t-interval would be too
    narrow if only a few verdicts differ.
    """
    gained, lost = (sum(one.value == sign for one in differences) + 0.5 for sign in (1, -1))
    count = len(differences) + 2
    margin = NormalDist().inv_cdf(_QUANTILE) * math.sqrt(gained + lost - (gained - lost) ** 2 / count) / count
    centre = (gained - lost) / count
    return max(-1.0, centre - margin), min(1.0, centre + margin)
