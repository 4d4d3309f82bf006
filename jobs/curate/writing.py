"""Publish the kept records of a drop as documents. This is the last stage of most families."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial
from typing import Any

import pyarrow as pa

from nextscale.infra.job import JobSpec
from nextscale.infra.outputs.catalogue import SOURCE_CHANGED, Counts
from nextscale.infra.outputs.document import Document, format_id
from nextscale.infra.outputs.manifest import FileEntry, Output, Receipt
from nextscale.infra.reporter import Reporter
from nextscale.jobs.common.formats.curated_tars import Media, tar_bytes
from nextscale.jobs.common.runtime.earlier import Earlier
from nextscale.jobs.common.runtime.unit_progress import track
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
from nextscale.jobs.curate.faces.blur import FACES, blur_documents
from nextscale.jobs.curate.faces.settings import FaceBlur
from nextscale.jobs.curate.originals import ShardRows, list_unread, plan_units
from nextscale.jobs.curate.redaction.apply import redact_documents
from nextscale.jobs.curate.redaction.settings import Redaction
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

    Returns:
        The catalogue, its file entry, and the entries of the tars. The catalogue has this stage's rows, with
        the `unit` whose tar contains the document, and the rows that earlier stages rejected. Every row has a
        `stage`. A row that `documents` skipped is errored as `source_changed` in the catalogue, so the caller
        must apply `mark_changed` to its own table.
    """
    output = Output(spec.output)
    units = plan_units(kept_rows(own).to_pylist(), read_shards(folder))
    blur = getattr(spec.settings, "blur_faces", None)
    work = partial(_write_unit, output=output, documents=documents, redact=redact, blur=blur, earlier=earlier)
    receipts = run_units(output, units, work, report, spec.resources, noun=noun)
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
) -> Receipt:
    """Build, redact and blur the documents of one unit, and publish them as a tar."""
    reading = documents(unit.payload)
    originals = list(reading if blur else track(reading))  # The progress follows the slower of the two loops.
    written = list(track(blur_documents(redact_documents(originals, redact), blur, earlier)))
    files = (output.publish(f"data/{unit.name}.tar", tar_bytes(written), len(written)),) if written else ()
    faces = [[format_id(one.sample_id), one.metadata[FACES]] for one, _ in written if FACES in one.metadata]
    metadata: dict[str, Any] = {FACES: faces} if blur else {}
    if changed := list_unread(unit.payload, (one.metadata["source"] for one, _ in originals)):
        metadata[SOURCE_CHANGED] = changed
    counts = Counts(total=unit.size, kept=len(written), errored=len(changed))
    return Receipt(unit=unit.name, files=files, counts=counts, metadata=metadata)
