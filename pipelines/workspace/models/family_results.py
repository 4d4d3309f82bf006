"""Read a model's results on each family's held-out documents, and on the tasks of the synthetic scenes.

The results come from the outputs `evaluation/<stage>/families` and `evaluation/<stage>/tasks`. The recipe
limits their rows, so reading them costs the same for a dataset of any size.
"""

from __future__ import annotations

import math
from collections import defaultdict
from collections.abc import Hashable, Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any

from nextscale.assets.home.history.origins import find_origin
from nextscale.assets.home.locate import Place
from nextscale.infra.files import storage
from nextscale.infra.outputs.manifest import read_table
from nextscale.jobs.evaluate.tasks.settings import TASKS
from nextscale.pipelines.workspace.models.paired_differences import Observation
from nextscale.pipelines.workspace.models.stored_model import StoredModel

FAMILIES_EVALUATION = "families"

Row = dict[str, Any]


@dataclass(frozen=True)
class Measure:
    """The definition of a metric that is measured document by document."""

    name: str
    unit: str
    """The plural noun for the items that the metric is measured on."""
    lower_is_better: bool
    is_loss: bool = False
    """Whether the metric is in nats per token, and therefore depends on the tokenizers."""
    is_binary: bool = False
    is_diagnostic: bool = False
    """Whether the metric describes how the model works. A summary of quality has it only if it is worse."""


LOSS = Measure("held-out loss", "documents", lower_is_better=True, is_loss=True)
_INPUT_USE = Measure(
    "use of the input image", "documents", lower_is_better=False, is_loss=True, is_diagnostic=True
)
_PIXEL_ERROR = Measure("pixel error", "results", lower_is_better=True)
_SIMILARITY = Measure("similarity", "results", lower_is_better=False)


@dataclass(frozen=True)
class Observed:
    """One model's values of one metric."""

    by_document: dict[Hashable, Observation]
    """The values, by a key that two models share only if they were measured on the same content."""
    method: Mapping[str, Any] = field(default_factory=dict)
    """The settings that must agree for a comparison, by a plural noun such as `image sizes`."""
    without_hashes: dict[Hashable, Observation] | None = None
    """The values by packs and sample id, for a comparison with an output that has no content hashes."""


@dataclass(frozen=True)
class FamilyResults:
    """One model's metrics and generated results."""

    metrics: dict[tuple[str, Measure], Observed] = field(default_factory=dict)
    """The metrics by family and measure."""
    examples: list[Row] = field(default_factory=list)
    """The rows of the family evaluation's `data/examples.parquet`, except those of forgotten records."""
    folder: str | None = None
    """The folder of the family evaluation."""


def read_family_results(model: StoredModel, evaluations: Mapping[str, Place | None]) -> FamilyResults:
    """Read the results of a model, given the locations of its finished evaluations by name."""
    metrics, examples, folder = dict[tuple[str, Measure], Observed](), list[Row](), None
    if place := evaluations.get(FAMILIES_EVALUATION):
        folder, losses = place.folder, _read_rows(place, "losses")
        examples = _read_rows(place, "examples")
        metrics |= _collect_losses(place, losses)
        metrics |= _collect_scores(_read_settings(model, place), examples, losses)
    if place := evaluations.get(TASKS):
        metrics |= _collect_accuracies(_read_settings(model, place), place)
    forgotten = set(model.workspace.recipe.forgotten)
    return FamilyResults(metrics, [row for row in examples if row["example"] not in forgotten], folder)


def identify_example(row: Row) -> Hashable:
    """Return a key that the rows of two models share if the models were given the same input."""
    return row["example"], row["instruction"], row["target"]


def _collect_losses(place: Place, losses: list[Row]) -> Iterator[tuple[tuple[str, Measure], Observed]]:
    packs = tuple(one for key, some in place.upstream.items() if key.startswith("packs/") for one in some)
    found = defaultdict[tuple[str, Measure], list[tuple[Row, Observation]]](list)
    for row in (row for row in losses if math.isfinite(row["loss"])):
        found[row["family"], LOSS].append((row, Observation(row["loss"], row["tokens"], _get_origin(row))))
        if row["own_inputs"] is not None and math.isfinite(
            gain := row["shuffled_inputs"] - row["own_inputs"]
        ):
            found[row["family"], _INPUT_USE].append((row, Observation(gain, 1, _get_origin(row))))
    for key, some in found.items():
        by_id: dict[Hashable, Observation] = {(packs, row["example"]): one for row, one in some}
        if all(row.get("content_hash") for row, _ in some):
            yield key, Observed({row["content_hash"]: one for row, one in some}, without_hashes=by_id)
        else:
            yield key, Observed(by_id)


def _collect_scores(
    settings: Row, examples: list[Row], losses: list[Row]
) -> dict[tuple[str, Measure], Observed]:
    origins = {row["example"]: _get_origin(row) for row in losses}
    sizes = {"image sizes": settings.get("level")}
    encoder = {"encoders": settings.get("family_evaluation", {}).get("encoder")}
    found: dict[tuple[str, Measure], Observed] = {}
    for column, measure, method in (
        ("pixel_error", _PIXEL_ERROR, sizes),
        ("similarity", _SIMILARITY, sizes | encoder),
    ):
        for row in (row for row in examples if row[column] is not None and math.isfinite(row[column])):
            observed = found.setdefault((row["family"], measure), Observed({}, method))
            observed.by_document[identify_example(row)] = Observation(row[column], 1, origins[row["example"]])
    return found


def _collect_accuracies(settings: Row, place: Place) -> dict[tuple[str, Measure], Observed]:
    assert place.manifest is not None
    families = {one["task"]: one["family"] for one in place.manifest.metadata[TASKS]}
    found: dict[tuple[str, Measure], Observed] = {}
    for row in _read_rows(place, "verdicts"):
        measure = Measure(f"accuracy: {row['task']}", "tests", lower_is_better=False, is_binary=True)
        method = {"image sizes": settings.get("level")}
        observed = found.setdefault((families[row["task"]], measure), Observed({}, method))
        observed.by_document[row["example"], row["prompt"]] = Observation(float(row["after"]), 1, "")
    return found


def _get_origin(row: Row) -> str:
    """Return the origin of a document, or the document's id if the row has no `origin`."""
    return str(row.get("origin") or row["example"])


def _read_rows(place: Place, table: str) -> list[Row]:
    rows: list[Row] = read_table(storage.join(place.folder, f"data/{table}.parquet")).to_pylist()
    return rows


def _read_settings(model: StoredModel, place: Place) -> Row:
    """Return an evaluation's recorded settings, which need not be those of the model's recipe."""
    origin = find_origin(model.workspace.project(), place.folder)
    return origin.settings if origin else {}
