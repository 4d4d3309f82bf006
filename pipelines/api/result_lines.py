"""Summarise a finished output in one line, counting records, steps, packs or images as suits the asset."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING, Any

from nextscale.infra.outputs.catalogue import Counts
from nextscale.infra.outputs.manifest import find_manifest
from nextscale.jobs.pack.settings import CUT_TEXTS, PIECES
from nextscale.pipelines.api.console import format_reasons, title

if TYPE_CHECKING:
    from nextscale.assets.stage_result import StageResult

_NOT_RECORDS = ("training", "tokenizer", "diffusion", "packs", "cards", "evaluation", "used")
"""The key prefixes of the assets, such as trainings and packs, that are not summarised by record counts."""

_EDIT_AUDIT = "edit/subsets"
"""The key of the only curation stage that judges groups of records, and so has no record counts."""

_EVALUATION_VERBS = {
    "tokenizer": "reconstructed",
    "fixed_prompts": "generated",
    "metrics": "generated and scored",
    "rewards": "generated and scored",
}
"""The verb that describes each evaluation's work on images, by the last part of the asset's key."""


def done_line(result: StageResult) -> str:
    """Return one line with a finished output's name, its contents, and the time that it took to build."""
    name = title(result.asset, result.partition)
    how = "reused" if result.reused else f"{result.seconds:.1f} s"
    if description := _describe_contents(result):
        return f"{name}: {description} ({how})"
    why = f"; rejected: {reasons}" if (reasons := format_reasons(result.counts)) else ""
    return f"{name}: {result.counts.describe()} ({how}){why}"


def describe_training(folder: str, metadata: Mapping[str, Any]) -> str:
    """Describe a training's number of steps, and its mean losses at the start and at the end.

    For RL, the rewards are shown instead, because the policy loss is uninformative. `metadata` comes from the
    manifest in the training's `folder`.
    """
    from nextscale.pipelines.workspace.models.series import with_end_values  # This import loads NumPy.

    metadata = with_end_values(folder, metadata)
    first, last = metadata["first"], metadata["last"]
    titles = {name: name.replace("/", " ", 1) for name in last if name.startswith("reward/")}
    parts = [format_count(metadata["steps"], "step")]
    for name, label in (titles or {"loss": "loss", "loss/held_out": "held-out loss"}).items():
        ends = dict.fromkeys(_format_mean(means[name]) for means in (first, last) if name in means)
        parts += [f"{label} {' to '.join(ends)}"] if ends else []
    return ", ".join(parts)


def format_count(number: int, noun: str) -> str:
    """Format a number with a regular noun: `1 step`, `1,200 steps`."""
    return f"{number:,} {noun}{'s' * (number != 1)}"


def _format_mean(value: float) -> str:
    return f"{value:.2g}" if 0 < abs(value) < 0.1 else f"{value:.2f}"


def _describe_contents(result: StageResult) -> str:
    """Summarise a training, packing or similar output, as in "90 of 99 documents in 4 packs".

    Return an empty string if the output is best described by its counts of kept and rejected records.
    """
    kind, counts = result.asset.partition("/")[0], result.counts
    if kind not in _NOT_RECORDS and result.asset != _EDIT_AUDIT:
        return ""
    manifest = find_manifest(result.folder)
    metadata = manifest.metadata if manifest else {}
    if {"steps", "first", "last"} <= metadata.keys():
        return describe_training(result.folder, metadata) + _describe_training_data(result)
    if kind == "packs" and "packs" in metadata:
        packed = f"{counts.kept:,} of {format_count(counts.total, 'document')}"
        packed += f" in {format_count(metadata['packs'], 'pack')}"
        if PIECES in metadata:
            packed += (
                f"; cut {format_count(metadata[CUT_TEXTS], 'long text')} into {metadata[PIECES]:,} pieces"
            )
        return packed + _describe_left_out(counts)
    if {"subsets", "dropped"} <= metadata.keys():
        return f"audited {format_count(metadata['subsets'], 'subset')} and dropped {metadata['dropped']:,}"
    if kind == "cards":
        return f"wrote the data card of {format_count(counts.total, 'document')}"
    if kind == "tokenizer":
        return _describe_untrained_tokenizer(metadata)
    if kind == "evaluation" and (description := _describe_evaluation(result, metadata)):
        return description
    return "" if counts.total else "finished"


def _describe_evaluation(result: StageResult, metadata: Mapping[str, Any]) -> str:
    count = result.counts.kept
    if "families" in metadata:
        return f"measured {format_count(count, 'held-out document')}"
    if "records" in metadata:
        return f"generated {format_count(count, 'result')}, one for each family"
    if result.asset.endswith("/tasks") and isinstance(metadata.get("tasks"), list):
        return f"scored {format_count(count, 'test')}, before and after training"
    verb = _EVALUATION_VERBS.get(result.asset.rpartition("/")[2])
    return f"{verb} {format_count(count, 'image')}" if verb else ""


def _describe_untrained_tokenizer(metadata: Mapping[str, Any]) -> str:
    if "copy_of" in metadata:
        return f"needs no training, and is a copy of {metadata['copy_of']}"
    if {"codebook_size", "images"} <= metadata.keys():
        return f"fitted {metadata['codebook_size']:,} codes to {format_count(metadata['images'], 'image')}"
    return "imported the pretrained weights"


def _describe_training_data(result: StageResult) -> str:
    """Describe the inputs that a training did not learn from, or return an empty string if it used all.

    The transformer's stages count packs, and all other trainings count images.
    """
    counts = result.counts
    if unread := counts.rejected.get("not_reached"):
        return f"; read {counts.total - unread:,} of {format_count(counts.total, 'pack')}"
    if counts.kept == counts.total:
        return ""
    images = format_count(counts.total, "image")
    return f"; learnt from {counts.kept:,} of {images}{_describe_left_out(counts)}"


def _describe_left_out(counts: Counts) -> str:
    errors = f"errored {counts.errored:,}" if counts.errored else ""
    reasons = ", ".join(filter(None, (format_reasons(counts), errors)))
    return f"; left out: {reasons}" if reasons else ""
