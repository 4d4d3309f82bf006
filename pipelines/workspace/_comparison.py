"""The finished outputs of a recipe's runs side by side: what differs, means and spreads over the seeds."""

from __future__ import annotations

import json
import math
from collections import defaultdict
from dataclasses import dataclass
from statistics import fmean, stdev
from typing import Any

from nextscale.assets.graph import job_assets
from nextscale.assets.home.locate import Place
from nextscale.infra.errors import UserError
from nextscale.jobs.recipe._variants import BASELINE
from nextscale.pipelines.workspace._measures import Curve, curves_of, ends_of, scores_of
from nextscale.pipelines.workspace._stored_model import _SHOWN_DIGITS
from nextscale.pipelines.workspace._variants import differences, runs_of
from nextscale.pipelines.workspace.home import Workspace

HOW_TO_READ = (
    "Mean ± standard deviation across seeds. Differences from the baseline are paired by seed, with a 95% "
    "t-interval; * marks an interval that excludes 0. Losses are in nats per token."
)


@dataclass(frozen=True)
class Sample:
    """A metric of one variant."""

    values: dict[int, float]
    """By seed."""
    is_shared: bool
    """Whether all values are of one output, such as a tokenizer's, and so say nothing about a spread."""

    @property
    def mean(self) -> float:
        """Over the seeds."""
        return fmean(self.values.values())

    @property
    def deviation(self) -> float | None:
        """The sample standard deviation; None without two measurements."""
        return None if self.is_shared else stdev(self.values.values())

    def minus(self, other: Sample) -> Sample | None:
        """The differences for the seeds that both have, if there are any."""
        found = {seed: one - other.values[seed] for seed, one in self.values.items() if seed in other.values}
        return Sample(found, len(found) < 2 or (self.is_shared and other.is_shared)) if found else None

    @property
    def interval(self) -> tuple[float, float] | None:
        """Student's 95% interval of the mean; None without two measurements."""
        from scipy.special import stdtrit

        if self.deviation is None:
            return None
        count = len(self.values)
        reach = float(stdtrit(count - 1, 0.975)) * self.deviation / math.sqrt(count)
        return self.mean - reach, self.mean + reach


@dataclass(frozen=True)
class Metric:
    """A row of the comparison."""

    asset: str
    name: str
    samples: dict[str, Sample]
    """By variant, for those that have it."""

    def difference(self, variant: str) -> Sample | None:
        """From the baseline."""
        if variant == BASELINE or not {variant, BASELINE} <= self.samples.keys():
            return None
        return self.samples[variant].minus(self.samples[BASELINE])

    def cell(self, variant: str, seeds: int) -> str:
        """`0.512 ± 0.013`, with the number of values while some of so many seeds are missing."""
        if (sample := self.samples.get(variant)) is None:
            return ""
        spread = "" if sample.deviation is None else f" ± {sample.deviation:{self._form}}"
        count = f" (n={len(sample.values)})" if len(sample.values) < seeds else ""
        return f"{sample.mean:{self._form}}{spread}{count}"

    def difference_cell(self, variant: str) -> str:
        """`+0.031 (+0.002 to +0.060) *`."""
        if (found := self.difference(variant)) is None:
            return ""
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


@dataclass(frozen=True)
class Variant:
    """A column of the comparison."""

    changes: dict[str, tuple[Any, Any]]
    """By dotted key, the baseline's value and its own."""
    finished: list[int]
    """The seeds with which every asset is finished."""
    models: dict[int, str]
    """By seed, the name of the last finished model, as `--model` takes it."""

    @property
    def described(self) -> list[str]:
        """A line for each change."""
        return [f"{key}: {_text(new)}, instead of {_text(old)}" for key, (old, new) in self.changes.items()]


@dataclass(frozen=True)
class Comparison:
    """All that is finished of a recipe's runs."""

    seeds: list[int]
    variants: dict[str, Variant]
    """By name, the baseline first."""
    metrics: list[Metric]
    curves: dict[str, dict[str, dict[str, dict[int, Curve]]]]
    """By asset, name, variant and seed."""

    def curves_by_variant(self, asset: str, name: str) -> dict[str, list[Curve]]:
        """One curve of a training, of each seed that has finished it."""
        found = self.curves.get(asset, {}).get(name, {})
        return {variant: list(found.get(variant, {}).values()) for variant in self.variants}

    def as_json(self) -> dict[str, Any]:
        """Without the curves."""

        def described(sample: Sample | None) -> dict[str, Any] | None:
            names = ("values", "mean", "deviation", "interval")
            return {name: getattr(sample, name) for name in names} if sample else None

        metrics: dict[str, dict[str, Any]] = defaultdict(dict)
        for one in self.metrics:
            metrics[one.asset][one.name] = {
                variant: (described(sample) or {}) | {"difference": described(one.difference(variant))}
                for variant, sample in one.samples.items()
            }
        variants = {name: vars(one) for name, one in self.variants.items()}
        return {"seeds": self.seeds, "variants": variants, "metrics": dict(metrics)}


def compare(workspace: Workspace) -> Comparison:
    """Read what a home has finished of its recipe's runs.

    Raises:
        UserError: the recipe has only one run, or a variant is no longer valid.
    """
    recipe, home = workspace.recipe, workspace.home
    if not recipe.has_several_runs:
        fix = "Add `variants` or `seeds` to it, as docs/ablations.md shows, and run it"
        raise UserError("the recipe has nothing to compare", home, fix)
    runs = runs_of(recipe, home)
    variants: dict[str, Variant] = {}
    # By asset, name, variant and seed.
    measured: dict[str, dict[str, dict[str, dict[int, tuple[Place, float]]]]] = _nested(3)
    curves: dict[str, dict[str, dict[str, dict[int, Curve]]]] = _nested(3)
    for run in runs:
        if run.variant not in variants:
            variants[run.variant] = Variant(differences(runs[0].recipe, run.recipe), [], {})
        variant, seed = variants[run.variant], run.recipe.training_seed
        places = Workspace(home, run.recipe).places()
        for place in (place for place in places if place.manifest):
            key, values = place.asset.key, scores_of(place, run.recipe.benchmarks)
            if place.asset.group == "training":
                variant.models[seed] = f"{key.removeprefix('training/')}/{place.fingerprint[:_SHOWN_DIGITS]}"
                values = ends_of(own := curves_of(place))
                for name, curve in own.items():
                    curves[key][name][run.variant][seed] = curve
            for name, value in values.items():
                measured[key][name][run.variant][seed] = place, value
        missing = {asset.key for asset in job_assets(run.recipe)} - {place.asset.key for place in places}
        if not missing and all(place.manifest for place in places):
            variant.finished.append(seed)
    metrics = [
        Metric(key, name, {variant: _sample(by_seed) for variant, by_seed in by_variant.items()})
        for key, by_name in measured.items()
        for name, by_variant in by_name.items()
    ]
    return Comparison(recipe.seeds or [recipe.seed], variants, metrics, curves)


def _sample(by_seed: dict[int, tuple[Place, float]]) -> Sample:
    folders = {place.folder for place, _ in by_seed.values()}
    return Sample({seed: value for seed, (_, value) in by_seed.items()}, len(folders) == 1)


def _nested(depth: int) -> Any:
    return defaultdict(lambda: _nested(depth - 1)) if depth else {}


def _text(value: Any) -> str:
    """A value as in a recipe, without the keys of a group that are null."""
    if isinstance(value, dict):
        return f"{{{', '.join(f'{key}: {_text(one)}' for key, one in value.items() if one is not None)}}}"
    if isinstance(value, list):
        return f"[{', '.join(map(_text, value))}]"
    return value if isinstance(value, str) else json.dumps(value)
