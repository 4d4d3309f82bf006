"""Draw the charts that all families share: funnels, and contact sheets of kept and rejected records.

Records are sampled by a hash of their source, so a contact sheet is representative and reproducible.
"""

from __future__ import annotations

import hashlib
import heapq
from collections import Counter
from collections.abc import Container, Mapping, Sequence
from typing import Any

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
from PIL import Image

from nextscale.infra.outputs.catalogue import count_rows
from nextscale.infra.outputs.document import Document, ImageSegment, TextSegment
from nextscale.infra.outputs.manifest import Output
from nextscale.infra.reporter import Reporter
from nextscale.jobs.common.charts.bars import FunnelStage, funnel
from nextscale.jobs.common.charts.previews import load_preview
from nextscale.jobs.common.charts.sheets import contact_sheet
from nextscale.jobs.common.formats.curated_tars import Media
from nextscale.jobs.common.formats.tar_reader import CuratedTar

Row = dict[str, Any]

SHEET_DOCUMENTS = 12


def show(output: Output, report: Reporter, name: str, picture: bytes) -> None:
    """Store a preview image in the output folder, and report its location so that the UI can display it."""
    report.picture(name, output.picture(name, picture))


def show_stages(
    output: Output, report: Reporter, catalogue: pa.Table, stages: Sequence[str], title: str
) -> None:
    """Publish a funnel chart of the number of records that each curation stage rejected, by reason.

    The catalogue must have one row per record and the column `stage`. Stages that rejected nothing are left
    out, except for the last stage.
    """
    show(output, report, "funnel", funnel(count_funnel(catalogue, "stage", stages, stages[-1:]), title))


def count_funnel(
    catalogue: pa.Table, column: str, steps: Sequence[str], always: Container[str]
) -> list[FunnelStage]:
    """Count the records that are left after each step of curation, and the records that each step removed.

    Args:
        catalogue: a table with one row per record.
        column: the column that names the step which removed a record, such as `stage` or `reason`.
        steps: the steps in order. Any other step that the column names comes first, so no record is missed.
        always: the steps that get a bar even if they removed nothing.
    """
    gone = catalogue.filter(pc.not_equal(catalogue["status"], "kept"))
    left, found = len(catalogue), []
    for step in (*sorted(set(gone[column].to_pylist()).difference(steps)), *steps):
        counts = count_rows(gone.filter(pc.equal(gone[column], step)))
        left -= counts.total
        if counts.total or step in always:
            found.append(FunnelStage(step.replace("_", " "), left, counts.rejected, counts.errored))
    return found


def show_documents(
    output: Output,
    report: Reporter,
    name: str,
    tars: Sequence[str],
    task: str | None = None,
    *,
    columns: int = 6,
    cell: int = 128,
    label_lines: int = 3,
) -> None:
    """Publish a contact sheet of sample documents, showing each one's first image labelled with its texts.

    Only a few documents are in memory at a time.

    Args:
        output: the folder with the tars.
        report: the receiver of the sheet.
        name: the name of the sheet.
        tars: the paths of the tars within the folder.
        task: if given, only documents with this `task` in their metadata are shown.
        columns: the number of images per row.
        cell: the side length of each image, in pixels.
        label_lines: the number of text lines under each image.
    """

    def by_lot(pair: tuple[Document, Media]) -> tuple[bytes, int]:
        id_ = pair[0].sample_id
        return hashlib.sha256(str(id_).encode()).digest(), id_

    documents = (pair for tar in tars for pair in CuratedTar(output.uri, tar))
    wanted = (pair for pair in documents if pair[1] and task in (None, pair[0].metadata.get("task")))
    if chosen := heapq.nsmallest(SHEET_DOCUMENTS, wanted, key=by_lot):
        images = [load_first_image(document, media) for document, media in chosen]
        labels = [
            " → ".join(part.text for part in document.segments if isinstance(part, TextSegment))
            for document, _ in chosen
        ]
        show(output, report, name, contact_sheet(images, labels, columns, cell, label_lines=label_lines))


def load_first_image(document: Document, media: Media) -> Image.Image:
    """Return a document's first image for a sheet, or a grey tile if that image cannot be shown."""
    image = next(segment for segment in document.segments if isinstance(segment, ImageSegment))
    return load_preview(media[image.member])


def reasons_of(catalogue: pa.Table) -> Counter[str]:
    """Count the records that were not kept, by reason."""
    gone = catalogue.filter(pc.not_equal(catalogue["status"], "kept"))
    return Counter(gone["reason"].to_pylist())


def by_reason(catalogue: pa.Table, most: int) -> dict[str, list[Row]]:
    """Sample up to `most` rows for each outcome, under keys such as `kept` and `rejected-small`.

    Outcomes without rows are left out.
    """
    kept = np.flatnonzero(pc.equal(catalogue["status"], "kept"))
    chosen = kept[_draw_lots(catalogue["source"].take(kept), most).to_numpy()]
    found = {"kept": catalogue.take(chosen).to_pylist()}
    others = catalogue.filter(pc.not_equal(catalogue["status"], "kept"))
    outcomes = zip(others["status"].to_pylist(), others["reason"].to_pylist(), strict=True)
    for status, reason in sorted(set(outcomes)):
        found[f"{status}-{reason}"] = sample(others.filter(pc.equal(others["reason"], reason)), most)
    return {name: rows for name, rows in found.items() if rows}


def sample(rows: pa.Table, most: int) -> list[Row]:
    """Return a reproducible random sample of at most `most` rows, in their original order."""
    return list(rows.take(_draw_lots(rows["source"], most)).to_pylist())


def _draw_lots(names: pa.ChunkedArray, most: int) -> pa.Array:
    """Return the ascending indices of the `most` names with the lowest hashes."""
    sources = names.to_pylist()
    lots = heapq.nsmallest(
        most, range(len(sources)), key=lambda n: hashlib.sha256(sources[n].encode()).digest()
    )
    return pa.array(sorted(lots), pa.int64())


def title_of(name: str) -> str:
    """Convert a key of `by_reason` to the title of a contact sheet, such as `Rejected: near duplicate`."""
    return name.replace("-", ": ").replace("_", " ").capitalize()


def ranked(counts: Mapping[str, int]) -> dict[str, float]:
    """Sort counts in descending order for a bar chart, and convert them to floats."""
    return {name: float(counts[name]) for name in sorted(counts, key=lambda name: (-counts[name], name))}
