"""The stage text/mixed: mix the texts of all drops by the recipe's weights, and write the documents.

Each unit re-reads a shard of the source and publishes the chosen texts in tars of bounded size. The catalogue
has one row per input record of all drops, including the records that earlier stages rejected.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from fractions import Fraction
from functools import partial
from itertools import groupby

import pyarrow as pa
import pyarrow.compute as pc

from nextscale.infra.errors import UserError
from nextscale.infra.job import JobSpec, commit
from nextscale.infra.outputs.catalogue import BASE_FIELDS, SOURCE_CHANGED, Counts, count_rows
from nextscale.infra.outputs.manifest import Manifest, Output, read_manifest
from nextscale.infra.outputs.splits import REASONS, TEST, TEST_COPY
from nextscale.infra.reporter import Reporter
from nextscale.jobs.common.charts.bars import bar_chart
from nextscale.jobs.common.runtime.units import Unit, run_units
from nextscale.jobs.curate.catalogue import (
    CATALOGUE,
    exact_duplicates,
    kept_rows,
    mark_changed,
    merge,
    read_catalogue,
    reject,
    rejected_before,
    with_stage,
)
from nextscale.jobs.curate.originals import Row, ShardRows
from nextscale.jobs.curate.quotas import choose
from nextscale.jobs.curate.show import show, show_stages
from nextscale.jobs.curate.text.dialogue_copies import SENTENCES
from nextscale.jobs.curate.text.documents import write_unit
from nextscale.jobs.curate.text.minhash import find_near_duplicates
from nextscale.jobs.curate.text.score import FAMILY
from nextscale.jobs.curate.text.settings import TextDuplicates, TextMixSettings
from nextscale.jobs.ingest.sources.shards import read_shards

STAGES = ("scored", "filtered", "mixed")

_ROW = ["drop", "shard", "source", "subset", "sample_id", "sha256"]
"""The catalogue columns that are sent to the workers which write the documents."""

_HASHES = ("signature", SENTENCES)
"""The columns for finding duplicates, which this stage drops because they take half a kilobyte per text."""


def run(spec: JobSpec[TextMixSettings], report: Reporter) -> Manifest:
    """Sample texts from each subset according to the recipe's weights, and publish them as documents.

    Raises:
        UserError: a weight names a subset that does not exist or has no texts left.
    """
    output = Output(spec.output)
    drops = {str(read_manifest(folder).partition): folder for folder in spec.inputs["text/filtered"]}
    if not drops:  # The source is empty, and the recipe goes on without it.
        empty = output.publish_table(CATALOGUE, pa.schema(BASE_FIELDS).empty_table())
        return commit(spec, [empty], Counts(), {"texts": 0, "characters": 0, "subsets": {}})
    before, tests, passed = [], list[Row](), []
    for rows in map(rejected_before, drops.values()):
        tests += _list_texts(rows.filter(pc.equal(rows["reason"], REASONS[TEST])))
        before.append(_drop_hashes(rows))
    earlier, copies = merge(before), dict[str, str]()
    for drop, folder in drops.items():
        rows = kept_rows(read_catalogue(folder))
        copies |= _find_test_copies(_list_texts(rows), tests) if tests else {}
        rows = _drop_hashes(rows)
        passed.append(rows.append_column("drop", pa.array([drop] * len(rows), pa.string())))
    rejected = {_part(subset) for subset in earlier["subset"].to_pylist()}
    catalogue, subsets = _choose(merge(passed), copies, rejected, spec.settings.weights, spec.seed)
    units = _plan(kept_rows(catalogue).select(_ROW).to_pylist(), drops)
    work = partial(write_unit, output=output, settings=spec.settings)
    receipts = run_units(output, units, work, report, spec.resources, noun="texts")
    changed = {source for receipt in receipts for source in receipt.metadata.get(SOURCE_CHANGED, ())}
    catalogue = mark_changed(catalogue, changed)
    kept = kept_rows(catalogue)
    whole = merge([with_stage(catalogue.drop_columns(["drop"]), spec.asset), earlier])
    files = [output.publish_table(CATALOGUE, whole), *(f for r in receipts for f in r.files)]
    show_stages(output, report, whole, STAGES, "Texts kept by each stage")
    if subsets:
        taken = {name: float(figures["taken"]) for name, figures in subsets.items()}
        available = {name: float(figures["available"]) for name, figures in subsets.items()}
        png = bar_chart(taken, "Text kept by subset (marker: available)", "characters", available)
        show(output, report, "subsets", png)
    figures = {"texts": len(kept), "characters": sum(kept["characters"].to_pylist()), "subsets": subsets}
    return commit(spec, files, count_rows(catalogue), figures)


def _list_texts(rows: pa.Table) -> list[Row]:
    """Return the columns by which texts are compared, for the rows that have been measured."""
    names = [name for name in ("source", "sha256", "signature", "turns") if name in rows.column_names]
    return [row for row in rows.select(names).to_pylist() if row.get("sha256")]


def _find_test_copies(texts: list[Row], tests: list[Row]) -> dict[str, str]:
    """Map the name of each text that equals a test text, or nearly does, to the name of that test text.

    A dialogue must be equal, because different questions about one passage have similar signatures.
    """
    names = {one["sha256"]: one["source"] for one in tests}
    tests, prose = ([one for one in some if not one.get("turns")] for some in (tests, texts))
    firsts = find_near_duplicates(
        [one["signature"] for one in (*tests, *prose)],
        TextDuplicates().min_similarity,
        lambda first, second: first < len(tests) <= second,
    )
    pairs = zip(prose, firsts[len(tests) :], strict=True)
    near = {one["source"]: tests[first]["source"] for one, first in pairs if first is not None}
    return near | {one["source"]: names[one["sha256"]] for one in texts if one["sha256"] in names}


def _choose(
    catalogue: pa.Table,
    copies: Mapping[str, str],
    rejected: set[str],
    weights: Mapping[str, float],
    seed: int,
) -> tuple[pa.Table, dict[str, dict[str, int]]]:
    """Reject the texts that the test split or another drop has too, and those beyond their quota.

    Args:
        catalogue: the texts of all drops that passed the filters.
        copies: the name of the test text of which a text is a copy, by the copy's name.
        rejected: the names of the subsets in which the filters rejected texts.
        weights: the relative weight of each subset.
        seed: the seed that, with the sample ids, decides which texts are taken.

    Returns:
        The catalogue, and each subset's character counts `available`, `quota` and `taken`.
    """
    # The filter stage compares only within a drop, so keep only the first copy across drops here.
    firsts = exact_duplicates(catalogue["sha256"].to_pylist())
    reasons: list[str | None] = [None if first is None else "exact_duplicate" for first in firsts]
    details: list[str | None] = [None if first is None else "of a text of another drop" for first in firsts]
    for number, name in enumerate(catalogue["source"].to_pylist() if copies else ()):
        if name in copies:
            reasons[number], details[number] = TEST_COPY, f"like {copies[name]}"
    left = [number for number, reason in enumerate(reasons) if reason is None]
    rows = catalogue.take(pa.array(left, pa.int64()))
    subsets, sizes = [_part(subset) for subset in rows["subset"].to_pylist()], rows["characters"].to_pylist()
    available: Counter[str] = Counter()
    for subset, size in zip(subsets, sizes, strict=True):
        available[subset] += size
    _check(weights, set(available), rejected)
    limits = quotas(available, weights)
    taken: Counter[str] = Counter()
    chosen = choose(rows["sample_id"].to_pylist(), subsets, limits, seed, FAMILY, sizes=sizes)
    for number, keep, subset, size in zip(left, chosen, subsets, sizes, strict=True):
        if keep:
            taken[subset] += size
        else:
            reasons[number] = "over_quota"
            details[number] = f"{subset or 'texts'}: the quota is {limits[subset]} characters"
    figures = {
        subset or "texts": {"available": size, "quota": limits[subset], "taken": taken[subset]}
        for subset, size in sorted(available.items())
    }
    return reject(catalogue, reasons, details), figures


def _check(weights: Mapping[str, float], subsets: set[str], rejected: set[str]) -> None:
    """Raise a `UserError` if a weight names a subset without texts, whether misspelt or fully rejected."""
    where = "recipe, curation.text.weights"
    if unknown := sorted(weights.keys() - subsets - rejected):
        names = ", ".join(repr(subset) for subset in sorted(subsets | rejected)) or "none"
        what = f"the subset {unknown[0]!r} has no texts"
        raise UserError(what, where, f"Correct the name; subsets with texts: {names}")
    if missing := sorted(subset for subset in weights.keys() - subsets if weights[subset]):
        what = f"all texts of the subset {missing[0]!r} were rejected"
        fix = "Remove its weight, or see the reasons in text/filtered and change curation.text.filters"
        raise UserError(what, where, fix)


def quotas(available: Mapping[str, int], weights: Mapping[str, float]) -> dict[str, int]:
    """Return the number of characters to take from each subset for the largest mix with these weights.

    Args:
        available: the number of available characters in each subset.
        weights: the relative weights. A subset without a weight gets nothing. If there are no weights,
            everything is taken.
    """
    if not weights:
        return dict(available)
    # Use exact fractions, because rounding would cost the scarcest subset its last texts.
    wanted = {subset: Fraction(str(weights.get(subset, 0))) for subset in available}
    factor = min((available[s] / w for s, w in wanted.items() if w > 0), default=Fraction(0))
    return {subset: int(factor * weight) for subset, weight in wanted.items()}


def _part(subset: str) -> str:
    """Return the first component of a subset's name, which names its part of a `mix` source."""
    return subset.split("/")[0]


def _plan(rows: list[Row], drops: Mapping[str, str]) -> list[Unit[ShardRows]]:
    """Group the chosen rows into work units, one for each shard of each drop."""
    shards = {(drop, shard.name): shard for drop, folder in drops.items() for shard in read_shards(folder)}
    ordered = sorted(rows, key=lambda row: (row["drop"], row["shard"], row["source"]))
    units = []
    for place, group in groupby(ordered, key=lambda row: (str(row["drop"]), str(row["shard"]))):
        part = ShardRows(shards[place], tuple(group))
        units.append(Unit("-".join(place), part, len(part.rows)))
    return units


def _drop_hashes(catalogue: pa.Table) -> pa.Table:
    return catalogue.drop_columns([name for name in _HASHES if name in catalogue.column_names])
