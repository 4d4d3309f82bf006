"""The stage text/filtered: apply thresholds and reject duplicates, from the stored measures alone.

A rejected text gets the first reason that applies: a filter rule, then `exact_duplicate`, then
`near_duplicate`. Duplicates are searched for among the drop's texts that pass the rules, and the first is
kept.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import numpy as np
import pyarrow as pa

from nextscale.infra.job import JobSpec, only_input
from nextscale.infra.outputs.manifest import Manifest, Output
from nextscale.infra.reporter import Reporter
from nextscale.jobs.common.charts.bars import histogram
from nextscale.jobs.common.charts.sheets import text_sheet
from nextscale.jobs.curate.catalogue import exact_duplicates, kept_rows, read_catalogue, reject, set_column
from nextscale.jobs.curate.rules import judge
from nextscale.jobs.curate.scores.join import with_scores
from nextscale.jobs.curate.scores.settings import Bounds
from nextscale.jobs.curate.show import by_reason, show
from nextscale.jobs.curate.stages import publish_decided
from nextscale.jobs.curate.text.dialogue_copies import SENTENCES, compare_answers, compute_own_signatures
from nextscale.jobs.curate.text.minhash import estimate_similarity, find_near_duplicates
from nextscale.jobs.curate.text.rules import RULES
from nextscale.jobs.curate.text.settings import TextDuplicates, TextFilters, TextFilterSettings

SHEET_TEXTS = 4
"""The number of text excerpts that the preview shows for each rejection reason."""


def run(spec: JobSpec[TextFilterSettings], report: Reporter) -> Manifest:
    """Filter and deduplicate the drop's texts. Publish excerpts by reason and a histogram of kept lengths."""
    output, folder = Output(spec.output), only_input(spec, "text/scored")
    scores = with_scores(kept_rows(read_catalogue(folder)), spec)
    catalogue = decide(scores, spec.settings.filters, spec.settings.duplicates, spec.settings.scores)
    openings = {
        name.rpartition("-")[2]: [(row["opening"] or "", row["detail"] or "") for row in rows]
        for name, rows in by_reason(catalogue, SHEET_TEXTS).items()
    }
    show(output, report, "texts", text_sheet(openings, "Excerpts of kept and rejected texts"))
    lengths = kept_rows(catalogue.select(["status", "characters"]))["characters"].to_pylist()
    if lengths:
        png = histogram(np.asarray(lengths), "Lengths of the kept texts", "characters")
        show(output, report, "lengths", png)
    return publish_decided(spec, report, catalogue, folder, {"characters": sum(lengths)}, "texts")


def decide(
    scores: pa.Table, filters: TextFilters, duplicates: TextDuplicates, bounds: Mapping[str, Bounds] = {}
) -> pa.Table:
    """Filter and deduplicate texts, and set the columns `status`, `reason`, `detail` and `duplicate_of`.

    The table of measures must be sorted by source.
    """
    reasons, details = judge(scores, RULES, filters, bounds)
    ids, checksums, signatures = (scores[name].to_pylist() for name in ("sample_id", "sha256", "signature"))

    def same_text(rows: list[int]) -> list[int | None]:
        return exact_duplicates([checksums[row] for row in rows])

    def same_words(rows: list[int]) -> list[int | None]:
        return find_near_duplicates([signatures[row] for row in rows], duplicates.min_similarity)

    sentences: list[Any] = (
        scores[SENTENCES].to_pylist() if SENTENCES in scores.column_names else [None] * len(ids)
    )

    def same_dialogue(rows: list[int]) -> list[int | None]:
        def is_copy(first: int, second: int) -> bool:
            one, other = rows[first], rows[second]
            whole = estimate_similarity(signatures[one], signatures[other])
            answers = compare_answers(sentences[one], sentences[other])
            return bool(min(whole, answers) >= duplicates.min_similarity)

        own = compute_own_signatures([sentences[row] for row in rows])
        return find_near_duplicates(own, duplicates.min_similarity, is_copy)

    firsts: dict[int, int] = {}
    for reason, find, among in (
        ("exact_duplicate", same_text, range(len(ids))),
        ("near_duplicate", same_words, [row for row, one in enumerate(sentences) if one is None]),
        ("near_duplicate", same_dialogue, [row for row, one in enumerate(sentences) if one is not None]),
    ):
        rows = [row for row in among if reasons[row] is None]
        for row, first in zip(rows, find(rows), strict=True):
            if first is not None:
                reasons[row], firsts[row] = reason, rows[first]
    # The first of several exact copies may itself be a near duplicate.
    duplicate_of = [
        ids[firsts.get(firsts[row], firsts[row])] if row in firsts else None for row in range(len(ids))
    ]
    return set_column(reject(scores, reasons, details), "duplicate_of", duplicate_of, pa.uint64())
