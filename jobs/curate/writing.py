"""Publish the kept records of a drop as documents. This is the last stage of most families."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import replace
from functools import partial
from typing import Any

import pyarrow as pa

from nextscale.infra.job import JobSpec, Resources
from nextscale.infra.outputs.catalogue import SOURCE_CHANGED, Counts
from nextscale.infra.outputs.document import Document, format_id
from nextscale.infra.outputs.manifest import FileEntry, Output, Receipt
from nextscale.infra.reporter import Reporter
from nextscale.jobs.common.formats.curated_tars import Media
from nextscale.jobs.common.formats.tar_writer import get_known_images, publish_documents
from nextscale.jobs.common.runtime.earlier import Earlier, Row
from nextscale.jobs.common.runtime.unit_progress import count_reused, track
from nextscale.jobs.common.runtime.units import Unit, run_units
from nextscale.jobs.curate.catalogue import (
    CATALOGUE,
    kept_rows,
    mark_changed,
    merge,
    rejected_before,
    set_column,
    with_stage,
)
from nextscale.jobs.curate.earlier_documents import index_earlier_documents
from nextscale.jobs.curate.faces.blur import FACES, blur_documents
from nextscale.jobs.curate.faces.settings import FaceBlur
from nextscale.jobs.curate.originals import ShardRows, list_unread, plan_units
from nextscale.jobs.curate.redaction.apply import redact_documents
from nextscale.jobs.curate.redaction.settings import Redaction
from nextscale.jobs.curate.sharing import open_output
from nextscale.jobs.ingest.sources.shards import read_shards


def write(
    spec: JobSpec[Any],
    report: Reporter,
    own: pa.Table,
    folder: str,
    documents: Callable[[ShardRows], Iterator[tuple[Document, Media]]],
    noun: str,
    complete: Callable[[pa.Table], pa.Table] = lambda own: own,
    redact: Redaction | None = None,
    earlier: Earlier[tuple[Document, Media]] | None = None,
    *,
    output: Output | None = None,
    describe: Callable[[Row], Document | None] | None = None,
    is_reusable: bool = True,
) -> tuple[pa.Table, FileEntry, list[FileEntry]]:
    """Publish the kept rows as documents, in one tar per shard or part of a shard.

    If the settings blur faces, the rows still describe the originals, and get the column `blurred_faces`.

    Args:
        own: this stage's catalogue rows.
        folder: the finished input stage that the rows come from.
        documents: a function that re-reads a unit's original records and builds their documents.
        complete: a function that adds columns to the rows once they have the column `unit`.
        redact: the redaction to apply to the documents. The rows are not redacted.
        earlier: earlier documents by sample id, whose blurred images are reused.
        output: the result of `open_output`, if the caller has it already.
        describe: a function that builds a row's final document without its images, or returns None if it
            cannot. The record is not read if the home has these images.
        is_reusable: whether an equal row of an earlier output proves that the document is equal too. If the
            home shares images, such a record is not read.

    Returns:
        The catalogue, its file entry, and the entries of the tars. The catalogue has this stage's rows, with
        the `unit` whose tar contains the document, and the rows that earlier stages rejected. Every row has a
        `stage`. A row that `documents` skipped is errored as `source_changed` in the catalogue, so the caller
        must apply `mark_changed` to its own table.
    """
    output = output or open_output(spec, report)
    images = get_known_images(output)
    unchanged = index_earlier_documents(
        spec.earlier if images.size and is_reusable else (), kept_rows(own), images
    )

    def find_stored(row: Row) -> tuple[Document, Media] | None:
        if describe and (document := describe(row)) and (media := images.find_media(document)):
            return document, media
        return unchanged.get(row["sample_id"])

    units = plan_units(kept_rows(own).to_pylist(), read_shards(folder))
    blur = getattr(spec.settings, "blur_faces", None)
    work = partial(
        _write_unit,
        output=output,
        documents=documents,
        redact=redact,
        blur=blur,
        earlier=earlier,
        find_stored=find_stored,
    )
    # The stage's own resources may be those of its VLM, such as a single worker that holds the GPU.
    receipts = run_units(output, units, work, report, Resources(stage=spec.resources.stage), noun=noun)
    changed = {source for receipt in receipts for source in receipt.metadata.get(SOURCE_CHANGED, ())}
    own = mark_changed(own, changed)
    names = {source: unit.name for unit in units for source in unit.payload.sources - changed}
    own = set_column(own, "unit", [names.get(source) for source in own["source"].to_pylist()], pa.string())
    if blur:
        faces = {id_: number for receipt in receipts for id_, number in receipt.metadata[FACES]}
        rows = zip(own["sample_id"].to_pylist(), own["unit"].to_pylist(), strict=True)
        own = set_column(
            own, FACES, [faces.get(format_id(id_), 0) if unit else None for id_, unit in rows], pa.int32()
        )
    catalogue = merge([with_stage(complete(own), spec.asset), rejected_before(folder)])
    tars = [file for receipt in receipts for file in receipt.files]
    return catalogue, output.publish_table(CATALOGUE, catalogue), tars


def _write_unit(
    unit: Unit[ShardRows],
    output: Output,
    documents: Callable[[ShardRows], Iterator[tuple[Document, Media]]],
    redact: Redaction | None,
    blur: FaceBlur | None,
    earlier: Earlier[tuple[Document, Media]] | None,
    find_stored: Callable[[Row], tuple[Document, Media] | None],
) -> Receipt:
    """Build, redact and blur the documents of one unit, and publish them as a tar."""
    stored = list(map(find_stored, unit.payload.rows))
    rest = replace(
        unit.payload, rows=tuple(row for row, one in zip(unit.payload.rows, stored, strict=True) if not one)
    )
    count_reused(len(stored) - len(rest.rows))
    reading = documents(rest) if rest.rows else iter(())
    originals = list(reading if blur else track(reading))  # The progress follows the slower of the two loops.
    written = list(track(blur_documents(redact_documents(originals, redact), blur, earlier)))
    written += filter(None, stored)
    written.sort(key=lambda pair: pair[0].sample_id)
    files = (publish_documents(output, f"data/{unit.name}.tar", written),) if written else ()
    faces = [[format_id(one.sample_id), one.metadata[FACES]] for one, _ in written if FACES in one.metadata]
    metadata: dict[str, Any] = {FACES: faces} if blur else {}
    if changed := list_unread(rest, (one.metadata["source"] for one, _ in originals)):
        metadata[SOURCE_CHANGED] = changed
    counts = Counts(total=unit.size, kept=len(written), errored=len(changed))
    return Receipt(unit=unit.name, files=files, counts=counts, metadata=metadata)
