"""Build the documents of the records that a correction keeps against a filter.

A record is restored from the row of its family's measuring stage, so an unreadable record, a record of the
test split and a record that was taken down before it was measured have nothing to be restored from.
"""

from __future__ import annotations

import sys
from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import Any

import pyarrow as pa
import pyarrow.compute as pc

from nextscale.infra.families import SOURCE_SPECS
from nextscale.infra.job import JobSpec
from nextscale.infra.outputs.document import Document
from nextscale.infra.outputs.manifest import read_manifest
from nextscale.jobs.common.formats.curated_tars import Media
from nextscale.jobs.common.runtime.units import Unit
from nextscale.jobs.curate.captions import apply_template, fallback_caption, judge_caption, normalise
from nextscale.jobs.curate.catalogue import kept_rows, read_catalogue
from nextscale.jobs.curate.classes import read_classes
from nextscale.jobs.curate.corrections.settings import CorrectSettings
from nextscale.jobs.curate.edit.documents import documents as edit_documents
from nextscale.jobs.curate.edit.tasks import task_by_words
from nextscale.jobs.curate.forgotten import REASON as FORGOTTEN
from nextscale.jobs.curate.forgotten import ForgottenImages, read_signatures
from nextscale.jobs.curate.originals import UNIT_BYTES, Row, ShardRows, plan_units, read_originals
from nextscale.jobs.curate.pictures.measures import score_row
from nextscale.jobs.curate.pictures.settings import Captions
from nextscale.jobs.curate.scores.settings import score_key
from nextscale.jobs.curate.subject import confirm
from nextscale.jobs.curate.subject.documents import instruction, pair_document
from nextscale.jobs.curate.t2i.caption import image_documents
from nextscale.jobs.curate.text.mix import text_documents
from nextscale.jobs.curate.thinking.triplets import triplet_documents
from nextscale.jobs.curate.understanding.dialogues import dialogue_documents
from nextscale.jobs.curate.video.clips import open_video
from nextscale.jobs.curate.video.documents import Still, interleave
from nextscale.jobs.curate.video.originals import read_again
from nextscale.jobs.ingest.sources import Record
from nextscale.jobs.ingest.sources.settings import Source, VideoTableSource, part_of
from nextscale.jobs.ingest.sources.shards import read_shards

Batch = ShardRows | confirm.PairBatch
"""The payload of a unit that restores records."""

_FRAMES = 4
"""The number of evenly spaced frames in the document of a clip for which no stage has chosen frames."""

_ANY_SIZE = 1 << 40
"""The size limit for reading a record again. The measuring stage has already applied the recipe's limit."""


def plan_restoring(
    spec: JobSpec[CorrectSettings], catalogue: pa.Table, ids: Collection[int]
) -> list[Unit[Batch]]:
    """Return the work units that restore the records with these ids.

    Records that are already kept, are forgotten or are on a block list are skipped.

    Args:
        catalogue: the catalogue of the documents to correct. It has the records' latest rows.
    """
    family, units = spec.asset.partition("/")[0], list[Unit[Batch]]()
    if spec.settings.source is None or not ids:
        return units
    latest = {row["source"]: row for row in select_rows(catalogue, ids)}
    settled = {row["sample_id"] for row in latest.values() if row["status"] != "rejected"}
    forgotten = set(read_signatures(spec.forgotten)["sample_id"].to_pylist()) if spec.forgotten else set()
    wanted = set(ids) - settled - forgotten
    wanted -= {row["sample_id"] for row in latest.values() if row["reason"] == FORGOTTEN}
    blocked = _find_blocked(spec, family)
    for folder in spec.inputs[SOURCE_SPECS[family].measuring_stage] if wanted else ():
        measured, shards = kept_rows(read_catalogue(folder)), read_shards(folder)
        planned: Sequence[Unit[Any]]
        if family == "subject":
            pairs = [row for row in latest.values() if row["sample_id"] in wanted]
            refused = {row["source"] for row in select_rows(measured, forgotten)} | blocked
            pairs = [row for row in pairs if refused.isdisjoint((row["reference"], row["target"]))]
            planned = confirm.plan_units(pairs, measured, shards, UNIT_BYTES)
        else:
            rows = {row["sample_id"]: row for row in reversed(select_rows(measured, wanted))}
            wanted -= rows.keys()
            merged = [
                {"bytes": 0} | _merge_rows(row, latest.get(row["source"], {}))
                for row in rows.values()
                if row["source"] not in blocked
            ]
            planned = plan_units(_complete_rows(merged, family, folder, spec.settings.captions), shards)
        drop = read_manifest(folder).partition
        units += (Unit[Batch](f"restored-{drop}-{unit.name}", unit.payload, unit.size) for unit in planned)
    return units


def list_rows(batch: Batch) -> Sequence[Row]:
    """Return the catalogue rows of the records that a unit restores."""
    return batch.rows if isinstance(batch, ShardRows) else batch.pairs


def build_documents(
    batch: Batch, family: str, source: Source, forgotten: str | None
) -> Iterator[tuple[Document, Media]]:
    """Read a unit's records from the source, and yield the documents of those that are unchanged.

    Args:
        forgotten: the URI of the signatures of the images that were taken down, if there are any.
    """
    if isinstance(batch, confirm.PairBatch):
        yield from _build_pairs(batch, source)
    elif family == "video":
        yield from _build_clips(batch, source, forgotten)
    elif family == "text":
        yield from ((document, {}) for document, _ in text_documents(batch, source, _ANY_SIZE))
    elif family == "understanding":
        yield from dialogue_documents(batch, source, _ANY_SIZE)
    elif family == "t2i":
        yield from image_documents(batch, source)
    else:
        builders = {"edit": edit_documents, "thinking": triplet_documents}
        yield from builders[family](batch, source)


def select_rows(catalogue: pa.Table, ids: Collection[int]) -> list[Row]:
    """Return the rows of a catalogue that have one of the sample ids."""
    rows: list[Row] = catalogue.filter(
        pc.is_in(catalogue["sample_id"], pa.array(ids, pa.uint64()))
    ).to_pylist()
    return rows


def _merge_rows(measured: Row, latest: Row) -> Row:
    """Return a record's measured row with what later stages have added, such as its crop or its frames."""
    return latest | measured | {name: value for name, value in latest.items() if value is not None}


def _find_blocked(spec: JobSpec[CorrectSettings], family: str) -> set[str]:
    """Return the names of the records that are on a block list, or that could not be compared with one.

    A record's rejection reason does not show this, because it is only the first rule that the record breaks.
    """
    blocked = set[str]()
    for name in spec.settings.block_lists:
        for scores in map(read_catalogue, spec.inputs[score_key(family, name)]):
            is_clear = pc.equal(scores[name], 0).fill_null(False)
            blocked.update(scores.filter(pc.invert(is_clear))["source"].to_pylist())
    return blocked


def _complete_rows(rows: list[Row], family: str, folder: str, captions: Captions | None) -> list[Row]:
    """Add the columns that the documents need, and that a stage after the rejection would have set."""
    if family == "edit":
        return [
            row
            | {"task": row.get("task") or task_by_words(row["instruction"] or "") or "other"}
            | {"instruction": row["instruction"] or ""}
            for row in rows
        ]
    if family != "t2i" or captions is None or not rows:
        return rows
    classes = read_classes(folder)
    return [
        row | {"topic": row.get("topic"), "text": _choose_caption(row, classes, captions)} for row in rows
    ]


def _choose_caption(row: Row, classes: Mapping[str, str], captions: Captions) -> str:
    """Return the source's caption of an image, whatever its length, or else the fallback, or else ""."""
    own = normalise(row["caption"] or "") or fallback_caption(classes[row["source"]], captions)[0]
    return apply_template((own, None, None), captions)[0] or own or ""


def _build_pairs(batch: confirm.PairBatch, source: Source) -> Iterator[tuple[Document, Media]]:
    shown, images = dict[str, Row](), dict[str, bytes]()
    for shard in batch.shards:
        rows = tuple(row for row in batch.pictures.values() if row["shard"] == shard.name)
        for row, image in read_originals(ShardRows(shard, rows), source, skip_changed=True):
            shown[row["source"]], images[row["source"]] = row, image
    for pair in batch.pairs:
        if pair["reference"] in images and pair["target"] in images:
            target = shown[pair["target"]]
            caption, _, _ = judge_caption(target["caption"], target["caption_problem"], Captions())
            text = instruction("subject", "same", caption, pair["sample_id"])
            yield pair_document(pair | {"subject": "subject", "instruction": text}, shown, images)


def _build_clips(part: ShardRows, source: Source, forgotten: str | None) -> Iterator[tuple[Document, Media]]:
    """Yield the documents of clips, with the source's caption, unless a frame shows a forgotten image."""
    refused = ForgottenImages(read_signatures(forgotten)) if forgotten else None
    is_table = isinstance(part_of(source, part.shard.part), VideoTableSource)
    for row, clip in read_again(part, source, _ANY_SIZE, skip_changed=True):
        if clip.reason is not None:
            continue
        with open_video(clip) as video:
            if len(row.get("frames") or ()) > 1:
                frames = video.frames(clip.start, only=row["frames"])
            else:
                frames = video.frames(row["start"], row["end"], _FRAMES / (row["end"] - row["start"]))
            stills = [Still.of(frame) for frame in frames]
        measures = (score_row(Record("", one.image), "", sys.maxsize, sys.maxsize) for one in stills)
        if len(stills) > 1 and not (refused and any(map(refused.has, measures))):
            texts = [normalise(row["caption"] or "") or None, *[None] * (len(stills) - 1)]
            yield interleave(row, stills, texts, row["sha256"] if is_table else None)
