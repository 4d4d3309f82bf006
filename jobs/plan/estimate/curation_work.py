"""Estimate the work of a curation step from what it handles: records, bytes, decoded pixels and answers."""

from __future__ import annotations

from dataclasses import replace

from nextscale.infra.families import SOURCE_SPECS
from nextscale.jobs.common.runtime.array_steps import UNIT_ROWS
from nextscale.jobs.common.vlm.settings import Asked, OpenAiEndpoint
from nextscale.jobs.curate.sharing import SMALL_DATASET_BYTES
from nextscale.jobs.plan.estimate.rates import Amounts, Rates
from nextscale.jobs.plan.estimate.settings import Records
from nextscale.jobs.plan.estimate.steps import Step, Work
from nextscale.jobs.recipe import Recipe

CAPTION, FILTER, DEDUPLICATE = "curate.t2i.caption", "curate.t2i.filter", "curate.t2i.deduplicate"
_QUESTIONS = "curate.understanding.write"

_COPY_IMAGES = (
    "ingest.fetch.run",
    "ingest.fetch.import_plugin",
    "curate.edit.synthetic",
    "curate.edit.audit",
)
"""The jobs that store images although no tokens are extracted from them."""

_REUSE_IMAGES = (
    _QUESTIONS,
    "curate.thinking.write",
    "curate.edit.in_context",
    "curate.edit.synthetic",
    "curate.edit.mix",
)
"""The jobs whose documents have images of their inputs' documents."""

_READ_NO_IMAGES = ("curate.edit.subsets", "curate.text.score", "curate.text.mix")
"""The jobs that read no images although their `Step.only_decides` is false."""

_PLUG_INS = ("curate.scores.run", "ingest.fetch.import_plugin")

_CAPTION_TOKENS = Records(count=0).text_tokens
"""The assumed length of a caption that a model writes."""


def estimate_curation(step: Step, found: Records, recipe: Recipe, rates: Rates) -> tuple[Work, Records]:
    """Return a curation step's work apart from its encoders, and the records that the step passes on."""
    rate, share, observed = rates.of(step.job), _count_documents_per_record(step), step.observed
    measured = observed.kept if observed and observed.kept is not None else None
    keep_rate = next(
        one for one in (measured, share, rate.kept, step.sampled_keep_rate, 1) if one is not None
    )
    kept = found.times(keep_rate)
    if step.job == "curate.video.score" and keep_rate > 1:  # The clips divide their video among them.
        kept = kept.model_copy(
            update={one: getattr(kept, one) / keep_rate for one in ("kilobytes", "megapixels")}
        )
    handled, jobs = found if share is None else kept, found.drops if step.by_drop else 1
    answers, extras = _count_answers(step, handled, jobs), dict[str, Amounts]()
    is_shared = step.shares_images and handled.count / jobs * handled.kilobytes * 1e3 >= SMALL_DATASET_BYTES
    amounts = _measure(handled)
    if step.only_decides or step.job in _READ_NO_IMAGES or (is_shared and step.job == _QUESTIONS):
        amounts = Amounts(handled.count)
    if answers:  # Other jobs decode their images whether or not they ask a model.
        asked = _measure(handled.times(answers / handled.count))
        extras |= {f"{CAPTION}+ask": asked} if step.job in (CAPTION, _QUESTIONS) else {}
    if step.job == CAPTION:  # A photo that is neither cropped nor shown to a model is only copied.
        amounts = amounts._replace(megapixels=0)
        extras[crop_key := f"{CAPTION}+crop"] = _measure(
            found.times(_find_cropped_fraction(step, found, rates))
        )
        kept = _apply_captioning(kept, answers, extras[crop_key].records, rates.of(crop_key).growth)
    searches = step.job == DEDUPLICATE and recipe.curation.t2i.across_drops
    seconds, stored = _estimate_duplicate_search(step, found.count / jobs, searches and jobs > 1)
    workers = 1 if step.only_decides else max(1, found.shards / jobs)
    if step.job in (FILTER, DEDUPLICATE) and step.settings.altered_copies:
        extras[f"{step.job}+thumbnails"] = Amounts(found.count)
        if searches:
            extras[f"{step.job}+earlier_thumbnails"] = Amounts(found.count * (1 - 1 / jobs))
        workers = max(1, found.count / jobs / UNIT_ROWS)
    work = Work(
        step,
        records=amounts.records,
        megabytes=amounts.megabytes,
        megapixels=amounts.megapixels,
        extras=tuple(extras.items()),
        inputs=found.count,
        shards=0 if step.only_decides else found.shards,
        core_seconds=seconds * found.count,
        in_order=searches or _sends_requests(step),
        answers=answers,
        jobs=jobs,
        workers=workers,
        note="not included: the plug-in" if step.job in _PLUG_INS else "",
    )
    size = sum(rates.of(key).bytes * one.records for key, one in work.amounts)
    size += kept.count * kept.kilobytes * 1e3 * _count_stored_copies(step, is_shared)
    # Whether such a step stores its images in its own folder depends on the amount of data.
    if observed and observed.bytes is not None and step.job not in _REUSE_IMAGES:
        size = observed.bytes * found.count
    if step.key in {one.measuring_stage for one in SOURCE_SPECS.values()}:
        stored += found.imported_kilobytes * 1e3
    return replace(work, bytes=size + stored * found.count), kept


def _measure(records: Records) -> Amounts:
    return Amounts(records.count, records.count * records.kilobytes / 1e3, records.count * records.megapixels)


def _find_cropped_fraction(step: Step, found: Records, rates: Rates) -> float:
    """Return the fraction of the photos that captioning crops to their main subject."""
    crops, key = step.settings.crops, f"{CAPTION}+crop"
    if not (crops and crops.crop and (fraction := rates.of(key).kept)):
        return 0
    return fraction * (1 if crops.crop_captioned else 1 - found.captioned)


def _apply_captioning(records: Records, answers: float, cropped: float, growth: float) -> Records:
    """Return the sizes of records after a model has captioned `answers`, and `cropped` were encoded again."""
    count = max(1, records.count)
    return records.model_copy(
        update={
            "kilobytes": records.kilobytes * (1 + (growth - 1) * min(1, cropped / count)),
            "text_tokens": max(records.text_tokens, _CAPTION_TOKENS * min(1, answers / count)),
        }
    )


def _count_stored_copies(step: Step, is_shared: bool) -> float:
    """Return how many times the bytes of an input record a step stores for each record that it keeps."""
    if not (step.writes_documents or step.job in _COPY_IMAGES):
        return 0
    copies = 2 if step.job in ("curate.edit.synthetic", "curate.subject.confirm") else 1
    if step.job == "curate.edit.in_context":
        return 0 if is_shared else 1 + step.settings.examples
    return copies - (is_shared and step.job in _REUSE_IMAGES)


def _estimate_duplicate_search(step: Step, drop: float, has_earlier_drops: bool) -> tuple[float, float]:
    """Return the core-seconds and bytes per image of duplicate search, which a job's measured rate omits.

    `drop` is the number of images in one drop. The constants are rounded up from
    runs of up to 100 million hashes. Perceptual signatures and embeddings are counted as uncompressed.
    """
    if step.job == "curate.t2i.select" and step.settings.selection.min_similarity is not None:
        return min(drop / 2 / 40e6, 3e-4), 0  # Only a small drop has all its pairs compared.
    if not has_earlier_drops:
        return 0, 0
    return (1e-5, 1300) if step.settings.min_similarity is None else (2.5e-4, 1300 + 4800)


def _sends_requests(step: Step) -> bool:
    """Return whether a step downloads images or uses a VLM's server, so that its drops take turns."""
    return step.job == "ingest.fetch.run" or any(isinstance(one, OpenAiEndpoint) for _, one in step.settings)


def _count_answers(step: Step, records: Records, drops: float) -> float:
    """Return the number of answers that a curation step requests from vision-language models."""
    settings, count = step.settings, records.count
    if step.job == _QUESTIONS and not (settings.rewritten or settings.knowledge):
        return 0  # The other tasks reuse the captions and the OCR.
    if step.job == CAPTION and settings.captions.by == "source":
        count *= 1 - records.captioned
    limit = getattr(getattr(settings, "captions", settings), "max_asked", None)
    asked = count if limit is None else min(count, limit * drops)
    return asked * sum(isinstance(value, Asked) for _, value in settings)


def _count_documents_per_record(step: Step) -> float | None:
    """Return the number of documents that a step makes per input record, if the recipe sets it, or None."""
    settings = step.settings
    if step.job == _QUESTIONS:
        return float(settings.rewritten + settings.knowledge + settings.inverted)
    if step.job in ("curate.thinking.write", "curate.edit.in_context"):
        return float(settings.share)
    return float(settings.synthetic.per_picture) if step.job == "curate.edit.synthetic" else None
