"""Draw the charts of text-to-image curation: contact sheets, funnels and histograms."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from itertools import islice

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
from PIL import Image

from nextscale.infra.outputs.catalogue import PLUGIN_FAILED
from nextscale.infra.outputs.document import TextSegment
from nextscale.infra.outputs.manifest import Output
from nextscale.infra.reporter import Reporter
from nextscale.jobs.common.charts.bars import bar_chart, funnel, histogram
from nextscale.jobs.common.charts.sheets import contact_sheet
from nextscale.jobs.common.formats.curated_tars import iter_unit
from nextscale.jobs.curate.catalogue import kept_rows
from nextscale.jobs.curate.pictures.rules import REASONS
from nextscale.jobs.curate.pictures.thumbnails import thumbnails_of
from nextscale.jobs.curate.show import (
    Row,
    by_reason,
    count_funnel,
    load_first_image,
    ranked,
    reasons_of,
    sample,
    show,
    show_stages,
    title_of,
)

SHEET_PICTURES = 24
PAIR_GAP = 6
STAGES = (
    "fetched",
    "scored",
    "filtered",
    "selected",
    "shortlisted",
    "typical",
    "topics",
    "balanced",
    "deduplicated",
    "captioned",
)


def show_scored(output: Output, report: Reporter, catalogue: pa.Table) -> None:
    """Publish a contact sheet of sample images, and a bar chart of the reasons why records were unusable."""
    if counts := reasons_of(catalogue):
        show(output, report, "reasons", bar_chart(ranked(counts), "Unusable records, by reason", "records"))
    if rows := sample(kept_rows(catalogue), SHEET_PICTURES):
        images = thumbnails_of(output.uri, rows)
        shown, labels = [images[row["source"]] for row in rows], [_size(row) for row in rows]
        title = "A sample of the images, before filtering"
        show(output, report, "scored", contact_sheet(shown, labels, title=title))


def show_filtered(
    output: Output, report: Reporter, catalogue: pa.Table, scored: str, scores: Sequence[str] = ()
) -> None:
    """Publish a funnel chart of the filters, and contact sheets of the kept and the rejected images."""
    copies = [reason for reason in REASONS if reason.endswith("duplicate")]
    steps = (*REASONS[: -len(copies)], *scores, PLUGIN_FAILED, "duplicate_key", *copies)
    stages = count_funnel(catalogue, "reason", steps, (*REASONS, *scores))
    show(output, report, "funnel", funnel(stages, f"Images kept by each filter, of {len(catalogue):,}"))
    show_decided(output, report, catalogue, scored)


def show_captioned(output: Output, report: Reporter, catalogue: pa.Table, tars: list[str]) -> None:
    """Publish a contact sheet with captions, a histogram of caption lengths, and a funnel of all stages."""
    show_stages(output, report, catalogue, STAGES, "Images kept by each stage")
    lengths = [len(text) for text in kept_rows(catalogue)["text"].to_pylist()]
    if not lengths:
        return
    show(output, report, "caption_lengths", histogram(np.array(lengths), "Caption lengths", "characters"))
    documents = (pair for tar in tars for pair in iter_unit(output.uri, tar))
    images, captions = [], []
    for document, media in islice(documents, SHEET_PICTURES):
        images.append(load_first_image(document, media))
        captions.append(next(part.text for part in document.segments if isinstance(part, TextSegment)))
    show(output, report, "captioned", contact_sheet(images, captions))


def _size(row: Row) -> str:
    return f"{row['width']}x{row['height']}"


def show_decided(
    output: Output, report: Reporter, catalogue: pa.Table, scored: str, label: Callable[[Row], str] = _size
) -> None:
    """Publish a contact sheet of kept images, and a contact sheet for each rejection reason.

    Duplicates are shown beside their originals.

    Args:
        output: the stage's output.
        report: the receiver of the sheets' locations.
        catalogue: the stage's catalogue, with the column `duplicate_of`.
        scored: the output folder of the finished stage that has the thumbnails.
        label: a function that returns the text below an image whose row has no detail.
    """
    sheets, kept = by_reason(catalogue, SHEET_PICTURES), kept_rows(catalogue)
    ids = {row["duplicate_of"] for rows in sheets.values() for row in rows} - {None}
    found = kept.filter(pc.is_in(kept["sample_id"], pa.array(sorted(ids), pa.uint64()))).to_pylist()
    originals = {row["sample_id"]: row for row in found}
    images = thumbnails_of(scored, [*found, *(row for rows in sheets.values() for row in rows)])
    for name, rows in sheets.items():
        shown, title = [images[row["source"]] for row in rows], title_of(name)
        if name.endswith("duplicate"):
            firsts = (images[originals[row["duplicate_of"]]["source"]] for row in rows)
            shown = [_join_side_by_side(first, image) for first, image in zip(firsts, shown, strict=True)]
            title += " (left: the image that was kept)"
        labels = [row["detail"] or label(row) for row in rows]
        show(output, report, name, contact_sheet(shown, labels, title=title))


def _join_side_by_side(first: Image.Image, second: Image.Image) -> Image.Image:
    """Put two images side by side, scaled to the same height."""
    height = max(first.height, second.height)
    pair = [image.resize((max(1, image.width * height // image.height), height)) for image in (first, second)]
    sheet = Image.new("RGB", (pair[0].width + PAIR_GAP + pair[1].width, height), "white")
    sheet.paste(pair[0], (0, 0))
    sheet.paste(pair[1], (pair[0].width + PAIR_GAP, 0))
    return sheet
