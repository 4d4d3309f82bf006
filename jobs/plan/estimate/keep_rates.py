"""Estimate how many records each curation job keeps, by curating a small sample with the jobs' own functions.

A *keep rate* is the number of records that a job outputs for each record that it reads. Only the decisions
that need no model and no optical flow are sampled, and any other job is assumed to keep everything. The size
of a sample depends on the size of the records, not on their number or on the clock, so a plan is repeatable.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator, Mapping, Sequence
from itertools import islice
from typing import Any

import pyarrow as pa

from nextscale.infra.words import normalise
from nextscale.jobs.common.vlm.settings import SourceText
from nextscale.jobs.curate.captions import judge_caption
from nextscale.jobs.curate.catalogue import kept_rows
from nextscale.jobs.curate.edit import match as edit_match
from nextscale.jobs.curate.edit import score as edit_score
from nextscale.jobs.curate.edit.measured import task_of_truth
from nextscale.jobs.curate.edit.quotas import plan_quotas
from nextscale.jobs.curate.edit.settings import TASKS
from nextscale.jobs.curate.edit.tasks import task_by_words
from nextscale.jobs.curate.pictures import decisions
from nextscale.jobs.curate.pictures import measures as pictures
from nextscale.jobs.curate.stages import Measures
from nextscale.jobs.curate.text import filter as text_filter
from nextscale.jobs.curate.text import score as text_score
from nextscale.jobs.ingest.sources.settings import FolderSource, part_of
from nextscale.jobs.ingest.sources.shards import Shard
from nextscale.jobs.plan.estimate.clip_counts import sample_videos
from nextscale.jobs.plan.estimate.curation_work import CAPTION, FILTER
from nextscale.jobs.plan.estimate.rates import Amounts, read_rates
from nextscale.jobs.plan.estimate.settings import Records
from nextscale.jobs.plan.estimate.sources import Survey, sample_records, spread_shards

Settings = Mapping[str, Any]
"""The settings of a recipe's curation jobs, by the job's module name below `jobs`."""

KeepRates = dict[str, float]
"""The keep rate of each sampled job, by the job's module name below `jobs`."""

_DECODING_SECONDS = 0.3
"""The core-seconds for which a family's sample is sized, at the shipped rate of the job that measures it."""

_SECONDS_PER_MEGAPIXEL = 0.005
"""The least cost of decoding. The shipped rate goes by bytes, and underrates large, plain photos."""

_MIN_DECODED, _MAX_READ, _MAX_READ_MEGABYTES = 3, 256, 128
"""The fewest records that are decoded, and the most records and megabytes that are read without decoding."""

_SCORE_IMAGES = "curate.t2i.score"


def sample_curation(job: str, found: Survey, settings: Settings) -> tuple[Records, KeepRates]:
    """Return the size of a source, and the keep rates of its family's jobs.

    Args:
        job: the job that measures the source's records.
        found: the source's survey. Without shards, nothing is sampled.
        settings: the settings of all curation jobs.
    """
    if found.shards and job == "curate.video.score":
        return sample_videos(found, settings[job], settings["curate.video.filter"].filters)
    samplers: dict[str, Callable[[Survey, Settings], KeepRates]] = {
        _SCORE_IMAGES: _sample_images,
        "curate.subject.score": _sample_subjects,
        "curate.edit.score": _sample_edits,
        "curate.text.score": _sample_texts,
    }
    return found.records, samplers[job](found, settings) if found.shards and job in samplers else {}


def _sample_images(found: Survey, settings: Settings) -> KeepRates:
    own, captioning = settings[FILTER], settings[CAPTION]
    scores, readable = _score_sample(found, pictures.measures(settings[_SCORE_IMAGES]), _SCORE_IMAGES)
    kept = kept_rows(decisions.decide(scores, own.filters, own.duplicates, own.captions))
    rates = {_SCORE_IMAGES: readable, FILTER: _estimate_fraction(len(kept), len(scores))}
    if own.captions and not (captioning.vlm or own.captions.fallback or own.captions.template):
        rows = zip(kept["caption"].to_pylist(), kept["caption_problem"].to_pylist(), strict=True)
        usable = sum(judge_caption(*row, own.captions)[0] is not None for row in rows)
        rates[CAPTION] = _estimate_fraction(usable, len(kept))
    return rates


def _sample_subjects(found: Survey, settings: Settings) -> KeepRates:
    """Filter some images, and count the pairs in the first groups as if the encoder accepted every pair."""
    scoring, own = settings["curate.subject.score"], settings["curate.subject.group"]
    measures, most = pictures.measures(scoring), settings["curate.subject.candidates"].pairs_per_picture
    scores, readable = _score_sample(found, measures, _SCORE_IMAGES)
    kept = kept_rows(decisions.decide(scores, own.filters, own.duplicates, None))
    passing = _estimate_fraction(len(kept), len(scores))
    images = paired = pairs = 0.0
    for size, is_one_subject in _list_groups(found, measures.read, scoring.source, own.max_group):
        left, others = size * readable * passing, (size - 1) * readable * passing
        # In a large group of mixed subjects, only the pairs that stand out are kept.
        partners = min(others, most if is_one_subject or size <= own.max_group else 1)
        images += size * readable
        paired += left * min(1, others)
        pairs += left * partners / 2
    return {
        "curate.subject.score": readable,
        "curate.subject.group": _estimate_fraction(paired, images),
        "curate.subject.candidates": _estimate_fraction(pairs, paired),
    }


def _list_groups(
    found: Survey, read: Callable[[Shard], Iterator[Any]], source: Any, max_group: int
) -> Iterator[tuple[int, bool]]:
    """Yield the size of the first groups of some shards, and whether the source says each has one subject."""
    count = _count_readable(found.records)
    shards = spread_shards(found.shards, max(1, count // max_group))
    for shard in shards:
        part, limit = part_of(source, shard.part), count // len(shards)
        groups = [record.group for record in islice(read(shard), limit + 1)]
        sizes = Counter(groups)
        if len(groups) > limit and len(sizes) > 1:  # The last group may be incomplete.
            del sizes[groups[-1]]
        for group, size in sizes.items():
            is_one_subject = isinstance(part, FolderSource) and bool(part.one_subject_per_folder)
            yield from [(size, is_one_subject)] if group else [(1, False)] * size


def _sample_edits(found: Survey, settings: Settings) -> KeepRates:
    measures = edit_score.measures(settings["curate.edit.score"])
    scores, readable = _score_sample(found, measures, "curate.edit.score")
    kept = kept_rows(edit_match.decide(scores, settings["curate.edit.match"].filters))
    rates = {"curate.edit.score": readable, "curate.edit.match": _estimate_fraction(len(kept), len(scores))}
    mix, has_keyword_tasks = settings["curate.edit.mix"], settings["curate.edit.judge"].tasks == SourceText()
    if has_keyword_tasks and "curate.edit.synthetic" not in settings:
        tasks = Counter(
            one.task
            if one.task in TASKS
            else task_of_truth(one.truth) or task_by_words(normalise(one.instruction or "")) or "other"
            for one, _ in sample_records(measures.read, found.shards, _count_readable(found.records), 1)
        )
        mixed = sum(one.kept for one in plan_quotas(tasks, mix.target, mix.met).values())
        rates["curate.edit.mix"] = _estimate_fraction(mixed, tasks.total())
    return rates


def _sample_texts(found: Survey, settings: Settings) -> KeepRates:
    own, measures = settings["curate.text.filter"], text_score.measures(settings["curate.text.score"])
    scores, readable = _score_sample(found, measures, "curate.text.score")
    kept = kept_rows(text_filter.decide(scores, own.filters, own.duplicates))
    return {"curate.text.score": readable, "curate.text.filter": _estimate_fraction(len(kept), len(scores))}


def _score_sample(found: Survey, measures: Measures[Any], job: str) -> tuple[pa.Table, float]:
    """Measure a sample at the cost of `job`. Return the rows of the readable records, and their fraction."""
    size = found.records
    seconds = read_rates().of(job).count_core_seconds(Amounts(1, size.kilobytes / 1e3, size.megapixels))
    seconds = max(seconds, _SECONDS_PER_MEGAPIXEL * size.megapixels)
    count = max(_MIN_DECODED, min(int(_DECODING_SECONDS / seconds), _count_readable(size)))
    sample = sample_records(measures.read, found.shards, count)
    rows = list(measures.complete(measures.row(*one) for one in sample))
    readable: Sequence[dict[str, Any]] = [row for row in rows if row["reason"] is None]
    table = pa.Table.from_pylist(readable, schema=measures.full_schema)
    return table, _estimate_fraction(len(readable), len(rows))


def _count_readable(records: Records) -> int:
    """Return the number of records that a sample may read without decoding them."""
    return max(_MIN_DECODED, min(_MAX_READ, int(_MAX_READ_MEGABYTES * 1e3 / max(1, records.kilobytes))))


def _estimate_fraction(kept: float, total: float) -> float:
    """Divide two counts of a sample. A sample that keeps nothing counts half a record: it may be unlucky."""
    return max(kept, 0.5) / total if total else 1
