"""Compare stored models family by family: their metrics on the same documents, and their results.

The first model is the baseline. `family_results.py` reads what is compared.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Hashable, Mapping
from dataclasses import asdict, dataclass
from typing import Any

from nextscale.infra.families import FAMILIES
from nextscale.pipelines.workspace.models.family_results import (
    FamilyResults,
    Measure,
    Observed,
    Row,
    identify_example,
)
from nextscale.pipelines.workspace.models.paired_differences import (
    PairedDifference,
    average,
    estimate_difference,
)

HOW_TO_READ = (
    "Each difference is from the first model on the same documents, with its 95% interval. A model is better "
    "or worse only if the interval excludes 0. The interval does not cover another training seed, and one "
    "verdict in 20 can be chance."
)

MEASURES = (
    "The held-out loss is in nats per token, on images without augmentation. The use of the input image is "
    "the rise of the target's loss with another document's input. The pixel error and the similarity compare "
    "a generated image with the true one."
)
"""The sentences that define the metrics."""

MAX_EXAMPLES = 8
"""The maximum number of examples of a family that are shown side by side."""


@dataclass(frozen=True)
class Score:
    """One model's value of a metric, and its difference from the baseline."""

    value: float
    documents: int
    difference: PairedDifference | None = None
    """The difference on the documents that the model shares with the baseline, if it can be computed."""
    incomparable: str = ""
    """The reason why `value` must not be compared with the baseline's value, such as `other tokenizers`."""


@dataclass(frozen=True)
class FamilyMetric:
    """One metric of one family, for every model that has it."""

    measure: Measure
    scores: dict[str, Score]

    @property
    def detail(self) -> str:
        """The metric's direction and sample size, as in `lower is better; 24 documents`."""
        counts = sorted({one.documents for one in self.scores.values()})
        size = f"{counts[0]:,} to {counts[-1]:,}" if counts[1:] else f"{counts[0]:,}"
        unit = self.measure.unit.removesuffix("s" * (counts == [1]))
        return f"{'lower' if self.measure.lower_is_better else 'higher'} is better; {size} {unit}"


@dataclass(frozen=True)
class ComparedExample:
    """A held-out input, with the result of each model that was given the input."""

    results: dict[str, Row]
    """The example's row of `data/examples.parquet`, by model. There is at least one."""


@dataclass(frozen=True)
class Family:
    """The compared metrics and examples of one family."""

    metrics: list[FamilyMetric]
    examples: list[ComparedExample]

    def as_json(self) -> dict[str, Any]:
        """Return the scores as a JSON-serialisable dict, by metric and model."""
        return {
            metric.measure.name: {model: asdict(score) for model, score in metric.scores.items()}
            for metric in self.metrics
        }


def compare_families(
    results: Mapping[str, FamilyResults], other_tokenizers: Collection[str]
) -> dict[str, Family]:
    """Compare the results of some models by family.

    Args:
        results: the results of each model by its title, with the baseline first.
        other_tokenizers: the titles of the models whose tokenizers are not those of the baseline.
    """
    baseline, metrics = next(iter(results.values())), defaultdict[str, list[FamilyMetric]](list)
    for key in dict.fromkeys(key for one in results.values() for key in one.metrics):
        family, measure = key
        scores = {
            title: _score(
                measure,
                own.metrics[key],
                None if own is baseline else baseline.metrics.get(key),
                title in other_tokenizers,
            )
            for title, own in results.items()
            if key in own.metrics
        }
        metrics[family].append(FamilyMetric(measure, scores))
    examples = _match_examples(results)
    return {name: Family(metrics[name], examples[name]) for name in FAMILIES if name in metrics}


def summarise_verdicts(families: Mapping[str, Family], model: str) -> dict[str, str]:
    """Return the metrics in which a model is `better` and `worse`, as in `edit (held-out loss, similarity)`.

    If no compared metric differs clearly, the only key is `no clear difference`.
    """
    found = defaultdict[str, dict[str, list[str]]](lambda: defaultdict(list))
    for family, own in families.items():
        for metric in (one for one in own.metrics if model in one.scores):
            score = metric.scores[model]
            if score.difference and (score.difference.verdict == "worse" or not metric.measure.is_diagnostic):
                scope = f" on {score.difference.documents:,} shared" * bool(score.incomparable)
                found[score.difference.verdict][family].append(metric.measure.name + scope)
    clear = {
        verdict: "; ".join(f"{family} ({', '.join(names)})" for family, names in found[verdict].items())
        for verdict in ("better", "worse")
        if verdict in found
    }
    families_in_doubt = dict.fromkeys(family for some in found.values() for family in some)
    return clear or ({"no clear difference": ", ".join(families_in_doubt)} if found else {})


def _score(measure: Measure, own: Observed, baseline: Observed | None, has_other_tokenizer: bool) -> Score:
    value, count = average(list(own.by_document.values())), len(own.by_document)
    if baseline is None:
        return Score(value, count)
    if measure.is_loss and has_other_tokenizer:
        return Score(value, count, incomparable="other tokenizers")
    if differing := [name for name, setting in own.method.items() if baseline.method[name] != setting]:
        return Score(value, count, incomparable=f"other {differing[0]}")
    old, new = baseline.by_document, own.by_document
    if lacks_hashes := (baseline.without_hashes is None) != (own.without_hashes is None):
        old, new = baseline.without_hashes or old, own.without_hashes or new
    pairs = [(old[key], new[key]) for key in old if key in new]
    if not pairs:
        is_unknown = measure.is_loss and (lacks_hashes or own.without_hashes is None)
        return Score(value, count, incomparable="other packs" if is_unknown else f"other {measure.unit}")
    difference = estimate_difference(
        pairs, lower_is_better=measure.lower_is_better, is_binary=measure.is_binary
    )
    return Score(value, count, difference, "" if old.keys() == new.keys() else f"other {measure.unit}")


def _match_examples(results: Mapping[str, FamilyResults]) -> dict[str, list[ComparedExample]]:
    """Group the models' results by family and input, with the inputs that most models were given first."""
    matched = defaultdict[tuple[str, Hashable], dict[str, Row]](dict)
    for title, own in results.items():
        for row in own.examples:
            matched[row["family"], identify_example(row)][title] = row
    found = defaultdict[str, list[ComparedExample]](list)
    for (family, _), rows in sorted(matched.items(), key=lambda pair: -len(pair[1])):
        if len(found[family]) < MAX_EXAMPLES:
            found[family].append(ComparedExample(rows))
    return found
