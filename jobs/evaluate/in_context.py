"""Measure whether a model infers an edit from example pairs (paper 6.5): `evaluation/<stage>/in_context`.

Each held-out query is answered three times with the same seed: after its own examples, after the examples of
another task, and without examples. A model that uses the examples comes closer to the true result with the
query's own examples.

Shapes: H W pixels, 3 channels.
"""

from __future__ import annotations

import io
from collections import defaultdict
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import cache, partial
from statistics import fmean
from typing import Any

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
from PIL import Image
from scipy.stats import binomtest

from nextscale.infra.files import storage
from nextscale.infra.job import JobSpec, commit, only_input
from nextscale.infra.outputs.catalogue import CATALOGUE, Counts
from nextscale.infra.outputs.document import format_id
from nextscale.infra.outputs.manifest import Manifest, Output, Receipt, read_table
from nextscale.infra.reporter import Reporter
from nextscale.jobs.common.charts.bars import bar_chart
from nextscale.jobs.common.charts.sheets import SampleRow, sample_grid
from nextscale.jobs.common.formats.tar_reader import CuratedTar
from nextscale.jobs.curate.catalogue import kept_rows
from nextscale.jobs.curate.edit.in_context import Pair, parts_of
from nextscale.jobs.curate.quotas import lot
from nextscale.jobs.curate.show import show
from nextscale.jobs.evaluate.settings import InContextSettings
from nextscale.jobs.generate.device import job_device
from nextscale.jobs.generate.generator import load_generator
from nextscale.jobs.pack.stored_sides import HeldOutKeys
from nextscale.jobs.sample_data.scenes.truth import Truth
from nextscale.jobs.sample_data.scenes.verify import verify
from nextscale.model.images.resizing import fit_to
from nextscale.model.inference.batch_size import merge_units
from nextscale.model.inference.generator import Generator, sample_seeds
from nextscale.model.inference.outputs import images, png_bytes
from nextscale.model.scales import ScaleSchedule, nearest
from nextscale.model.transformer.generation.writer import Request

OWN, OTHER, NONE, COPY = "own examples", "other examples", "no examples", "unchanged query"
"""The names of the four conditions under which an in-context edit is evaluated.

The model sees the query's own example pairs, those of another edit, or none. The last condition is a baseline
without a model, which returns the query image unchanged.
"""

_SCHEMA = pa.schema(
    [
        *((name, pa.string()) for name in ("query", "task", "instruction", "condition", "path")),
        ("error", pa.float64()),
        ("passed", pa.bool_()),
    ]
)
_QUERY_SEGMENTS = 3
"""The number of segments that the query takes at the end of a document: its image, text and result."""
_SHOWN = 10

Row = dict[str, Any]


@dataclass(frozen=True)
class _Case:
    """A held-out query document, and a control document whose examples show a different edit, if any."""

    own: Pair
    other: Pair | None

    @property
    def name(self) -> str:
        return format_id(self.own[0].sample_id)


def run(spec: JobSpec[InContextSettings], report: Reporter) -> Manifest:
    """Generate and score the answers to the held-out queries under each condition. A query is a work unit.

    Raises:
        UserError: an input folder holds no model, or the model has diverged.
    """
    output, settings, stage = Output(spec.output), spec.settings, spec.asset.split("/")[1]
    cases = _cases(only_input(spec, "in_context/composed"), settings, spec.seed, spec.ancestors)
    folders = only_input(spec, f"training/{stage}"), only_input(spec, "tokenizer/decoder")
    load = cache(
        partial(
            load_generator,
            *folders,
            settings.level,
            settings.model.text_tokenizer,
            device=job_device(spec),
            inference=spec.inference,
        )
    )
    done = output.receipts()
    pending = [case for case in cases if case.name not in done]
    on_gpu = load().choose_batch(settings.sampling) if pending else None
    for batch in merge_units(pending, lambda case: 3 if case.other else 2, on_gpu):
        seeds = [sample_seeds(spec.seed, case.name, 1)[0] for case in batch]
        asked = [_build_requests(case, load(), seed) for case, seed in zip(batch, seeds, strict=True)]
        written = iter(
            load().complete_each([one for own in asked for one in own.values()], settings.sampling)
        )
        for case, seed, own in zip(batch, seeds, asked, strict=True):
            answers = {condition: images(next(written))[0] for condition in own}
            done[case.name] = _score_answers(case, answers, load().schedules, seed, output)
            report.progress(sum(case.name in done for case in cases), len(cases), "queries")
    receipts = [done[case.name] for case in cases]
    rows = [row for receipt in receipts for row in receipt.metadata["rows"]]
    found = figures(rows)
    if rows:
        _show(output, report, cases, rows, found)
    table = output.publish_table("data/scores.parquet", pa.Table.from_pylist(rows, _SCHEMA))
    files = [table, *(file for receipt in receipts for file in receipt.files)]
    return commit(spec, files, Counts(total=len(cases), kept=len(cases)), found)


def _cases(folder: str, settings: InContextSettings, seed: int, packs: Sequence[str]) -> list[_Case]:
    """Select the held-out in-context edits to evaluate, each with a control that shows a different edit.

    No stage has trained on the result image of a selected query, either as an edit or as an example.
    """
    columns = ["sample_id", "status", "task", "instruction", "unit", "origin"]
    table = kept_rows(read_table(storage.join(folder, CATALOGUE), columns)).sort_by("sample_id")
    keys = HeldOutKeys(packs, settings.held_out, seed)
    # The tars are sorted by sample id, which is a hash, so the first rows are a random sample from few tars.
    held = table.filter(keys.contain(table["origin"].to_numpy()))[: settings.queries]
    queries = held.to_pylist()
    pool = table.filter(pc.is_in(table["unit"], held["unit"].unique()))[:10_000].to_pylist()
    others = [_control(query, pool, seed) for query in queries]
    wanted: dict[str, set[int]] = defaultdict(set)
    for row in filter(None, (*queries, *others)):
        wanted[row["unit"]].add(row["sample_id"])
    found = {
        document.sample_id: (document, dict(media))
        for unit, ids in wanted.items()
        for document, media in CuratedTar(folder, f"data/{unit}.tar")
        if document.sample_id in ids
    }
    return [
        _Case(found[query["sample_id"]], found[other["sample_id"]] if other else None)
        for query, other in zip(queries, others, strict=True)
    ]


def _control(query: Row, pool: Sequence[Row], seed: int) -> Row | None:
    """Pick a random control document from a different task, or failing that with a different instruction."""
    for column in ("task", "instruction"):
        if others := [row for row in pool if row[column] != query[column]]:
            return others[int.from_bytes(lot(seed, "control", query["sample_id"])) % len(others)]
    return None


def _build_requests(case: _Case, generator: Generator, seed: int) -> dict[str, Request]:
    """Encode an in-context edit with its own examples, with none, and with others, keyed by the condition."""
    parts = parts_of(*case.own)
    examples, query = parts[:-_QUERY_SEGMENTS], parts[-_QUERY_SEGMENTS:-1]
    generator = replace(generator, schedule=nearest(generator.schedules, *images(parts)[-1].size))
    contexts = {OWN: examples, NONE: []}
    if case.other:
        contexts[OTHER] = parts_of(*case.other)[:-_QUERY_SEGMENTS]
    return {
        condition: generator.request(generator.read([[*shown, *query]], "picture"), seed, "picture", 0, 1)
        for condition, shown in contexts.items()
    }


def _score_answers(
    case: _Case,
    answers: Mapping[str, Image.Image],
    schedules: Sequence[ScaleSchedule],
    seed: int,
    output: Output,
) -> Receipt:
    """Score and store the generated image of each condition, and return the work unit's receipt.

    The unchanged query image is scored too, as a baseline.
    """
    *_, before, after = images(parts_of(*case.own))
    schedule, metadata = nearest(schedules, *after.size), case.own[0].metadata
    results = {COPY: fit_to(before, schedule), **answers}
    true_HW3 = np.asarray(fit_to(after, schedule), np.float64)
    truth = _truth(metadata.get("truth"))
    files, rows = [], []
    for condition, image in results.items():
        path = f"data/{case.name}/{condition.replace(' ', '-')}.png"
        files.append(output.publish(path, png_bytes(image, {"seed": seed})))
        error = float(np.abs(np.asarray(image, np.float64) - true_HW3).mean() / 255)
        rows.append(
            {name: metadata[name] for name in ("task", "instruction")}
            | {"query": case.name, "condition": condition, "path": path, "error": error}
            | {"passed": verify(image, truth).passed if truth else None}
        )
    counts = Counts(total=1, kept=1)
    return output.finish_unit(
        Receipt(unit=case.name, files=tuple(files), counts=counts, metadata={"rows": rows})
    )


def _truth(stated: Any) -> Truth | None:
    """Parse the ground truth for the result of a synthetic scene's edit from a document's metadata.

    Return None if it has another form, because a plug-in may store anything under `truth`.
    """
    try:
        return Truth.model_validate(stated["after"])
    except TypeError, KeyError, ValueError:
        return None


def figures(rows: Sequence[Row]) -> dict[str, Any]:
    """Summarise the scores of the queries as the evaluation's metrics.

    Each condition gets its mean pixel error. If there is a ground truth, it also gets its accuracy, overall
    and by task. `nearer` is the fraction of queries whose error is lower with their own examples than with
    the control's, and comes with a 95% interval. A tie counts half, so a model that ignores the examples
    scores 0.5.
    """
    errors: dict[str, dict[str, float]] = defaultdict(dict)
    for row in rows:
        errors[row["query"]][row["condition"]] = row["error"]
    found: dict[str, Any] = {"queries": len(errors), "error": _means(rows, "error")}
    if accuracy := _means(rows, "passed"):
        tasks = sorted({row["task"] for row in rows})
        by_task = {task: _means([row for row in rows if row["task"] == task], "passed") for task in tasks}
        found |= {"accuracy": accuracy, "accuracy_by_task": by_task}
    if wins := [(1 + np.sign(one[OTHER] - one[OWN])) / 2 for one in errors.values() if OTHER in one]:
        interval = binomtest(round(sum(wins)), len(wins)).proportion_ci(method="wilson")
        found |= {"nearer": fmean(wins), "nearer_interval": [float(interval.low), float(interval.high)]}
    return found


def _means(rows: Sequence[Row], column: str) -> dict[str, float]:
    values = {
        condition: [row[column] for row in rows if row["condition"] == condition and row[column] is not None]
        for condition in (OWN, OTHER, NONE, COPY)
    }
    return {condition: fmean(some) for condition, some in values.items() if some}


def _show(
    output: Output, report: Reporter, cases: Sequence[_Case], rows: Sequence[Row], found: dict[str, Any]
) -> None:
    title = f"Error against the ground truth, {found['queries']} queries"
    show(output, report, "error", bar_chart(found["error"], title, "mean absolute pixel error, 0 to 1"))
    if "accuracy" in found:
        show(output, report, "accuracy", bar_chart(found["accuracy"], "Correct results", "share of queries"))
    title = "Examples, query, ground truth; generated with own, other and no examples"
    show(output, report, "queries", sample_grid(list(_strips(output, cases[:_SHOWN], rows)), title))


def _strips(output: Output, cases: Sequence[_Case], rows: Sequence[Row]) -> Iterator[SampleRow]:
    for case in cases:
        own = {row["condition"]: row for row in rows if row["query"] == case.name}
        made = [own[condition] for condition in (OWN, OTHER, NONE) if condition in own]
        given = images(parts_of(*case.own))
        stored = (storage.read_bytes(storage.join(output.uri, row["path"])) for row in made)
        strip = [*given, *(Image.open(io.BytesIO(data)) for data in stored)]
        for image in strip:
            image.thumbnail((128, 128))
        yield SampleRow(own[OWN]["instruction"], strip, [None] * len(given) + [row["passed"] for row in made])
