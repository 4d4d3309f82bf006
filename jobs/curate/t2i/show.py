"""Draw the previews of text-to-image curation from finished outputs: contact sheets, funnels and histograms.

No job calls these functions. `assets/home/previews.py` does, when someone opens an output. Each gets the
output's folder, its inputs' folders and the ids of the forgotten records, and yields names with images.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from itertools import islice

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
from PIL import Image

from nextscale.infra.outputs.catalogue import PLUGIN_FAILED
from nextscale.infra.outputs.document import TextSegment
from nextscale.infra.outputs.manifest import read_manifest
from nextscale.jobs.common.charts.bars import bar_chart, funnel, histogram
from nextscale.jobs.common.charts.fractions_chart import ring_chart
from nextscale.jobs.common.charts.sheets import contact_sheet
from nextscale.jobs.common.formats.curated_tars import iter_unit
from nextscale.jobs.curate.catalogue import kept_rows, read_catalogue
from nextscale.jobs.curate.pictures.rules import REASONS
from nextscale.jobs.curate.pictures.thumbnails import thumbnails_of
from nextscale.jobs.curate.scores.settings import score_name
from nextscale.jobs.curate.show import (
    Row,
    by_reason,
    count_funnel,
    load_first_image,
    ranked,
    reasons_of,
    sample,
    title_of,
)
from nextscale.jobs.curate.t2i.main_subject.columns import CROP, PROMINENCE, TYPICALITY
from nextscale.jobs.curate.t2i.main_subject.crop import outline_crop

Inputs = Mapping[str, Sequence[str]]
Ids = Collection[int]
Previews = Iterator[tuple[str, bytes]]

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


def draw_scored(folder: str, _inputs: Inputs, forgotten: Ids) -> Previews:
    """Draw a contact sheet of sample images, and a bar chart of the reasons why records were unusable."""
    catalogue = read_catalogue(folder)
    if counts := reasons_of(catalogue):
        yield "reasons", bar_chart(ranked(counts), "Unusable records, by reason", "records")
    if rows := sample(kept_rows(_leave_out(catalogue, forgotten)), SHEET_PICTURES):
        images = thumbnails_of(folder, rows)
        shown, labels = [images[row["source"]] for row in rows], [_size(row) for row in rows]
        yield "scored", contact_sheet(shown, labels, title="A sample of the images, before filtering")


def draw_filtered(folder: str, inputs: Inputs, forgotten: Ids) -> Previews:
    """Draw a funnel chart of the filters, and contact sheets of the kept and the rejected images."""
    catalogue, scores = read_catalogue(folder), sorted(filter(None, map(score_name, inputs)))
    copies = [reason for reason in REASONS if reason.endswith("duplicate")]
    steps = (*REASONS[: -len(copies)], *scores, PLUGIN_FAILED, "duplicate_key", *copies)
    stages = count_funnel(catalogue, "reason", steps, (*REASONS, *scores))
    yield "funnel", funnel(stages, f"Images kept by each filter, of {len(catalogue):,}")
    yield from _draw_outcomes(_leave_out(catalogue, forgotten), inputs, _size)


def draw_selected(folder: str, inputs: Inputs, forgotten: Ids) -> Previews:
    """Draw contact sheets of the kept and the rejected images, with their aesthetic scores."""
    catalogue = _leave_out(read_catalogue(folder), forgotten)
    return _draw_outcomes(catalogue, inputs, lambda row: f"{row['aesthetic']:.2f}")


def draw_typical(folder: str, inputs: Inputs, forgotten: Ids) -> Previews:
    """Draw contact sheets of the kept and the rejected images with their typicality, and one of the crops."""
    catalogue = _leave_out(read_catalogue(folder), forgotten)
    yield from _draw_outcomes(catalogue, inputs, lambda row: f"{row[TYPICALITY]:.2f}")
    if rows := sample(kept_rows(catalogue).filter(pc.field(CROP[-1]).is_valid()), SHEET_PICTURES):
        thumbnails = thumbnails_of(inputs["t2i/scored"][0], rows)
        images = [outline_crop(thumbnails[row["source"]], row) for row in rows]
        labels = [f"{row[PROMINENCE]:.2f}" for row in rows]
        yield "crops", contact_sheet(images, labels, title="Crops, with their prominence")


def draw_topics(folder: str, inputs: Inputs, _forgotten: Ids) -> Previews:
    """Draw a bar chart of the topics before or after balancing, and a ring chart of any subtopics."""
    catalogue, is_balanced = read_catalogue(folder), "t2i/topics" in inputs
    title = "Topics after balancing" if is_balanced else "Topics"
    if before := ranked(Counter(catalogue["topic"].to_pylist())):
        kept = Counter(kept_rows(catalogue)["topic"].to_pylist())
        after, marks = {topic: float(kept[topic]) for topic in before}, before if is_balanced else None
        yield "topics", bar_chart(after, title + " (marker: before)" * is_balanced, "images", marks)
    if groups := read_manifest(folder).metadata.get("subtopics"):
        yield "subtopics", ring_chart(groups, title, "images")


def draw_deduplicated(folder: str, inputs: Inputs, forgotten: Ids) -> Previews:
    """Draw contact sheets of the kept and the rejected images, if any image was rejected."""
    if read_manifest(folder).counts.rejected:
        yield from _draw_outcomes(_leave_out(read_catalogue(folder), forgotten), inputs, _size)


def draw_captioned(folder: str, _inputs: Inputs, forgotten: Ids) -> Previews:
    """Draw a contact sheet with captions, a histogram of caption lengths, and a funnel of all stages."""
    catalogue = read_catalogue(folder)
    yield "funnel", funnel(count_funnel(catalogue, "stage", STAGES, STAGES[-1:]), "Images kept by each stage")
    if lengths := [len(text) for text in kept_rows(catalogue)["text"].to_pylist()]:
        yield "caption_lengths", histogram(np.array(lengths), "Caption lengths", "characters")
    documents = (pair for tar in read_manifest(folder).paths(".tar") for pair in iter_unit(folder, tar))
    images, captions = [], []
    for document, media in islice(
        (one for one in documents if one[0].sample_id not in forgotten), SHEET_PICTURES
    ):
        images.append(load_first_image(document, media))
        captions.append(next(part.text for part in document.segments if isinstance(part, TextSegment)))
    if images:
        yield "captioned", contact_sheet(images, captions)


def _size(row: Row) -> str:
    return f"{row['width']}x{row['height']}"


def _leave_out(catalogue: pa.Table, forgotten: Ids) -> pa.Table:
    """Remove the rows of the forgotten records and of their duplicates."""
    for name in {"sample_id", "duplicate_of"}.intersection(catalogue.column_names):
        catalogue = catalogue.filter(pc.invert(pc.is_in(catalogue[name], pa.array(forgotten, pa.uint64()))))
    return catalogue


def _draw_outcomes(catalogue: pa.Table, inputs: Inputs, label: Callable[[Row], str]) -> Previews:
    """Draw a contact sheet of kept images, and a contact sheet for each rejection reason.

    Duplicates are shown beside their originals.

    Args:
        catalogue: the stage's catalogue, with the column `duplicate_of`.
        label: a function that returns the text below an image whose row has no detail.
    """
    sheets, kept = by_reason(catalogue, SHEET_PICTURES), kept_rows(catalogue)
    ids = {row["duplicate_of"] for rows in sheets.values() for row in rows} - {None}
    found = kept.filter(pc.is_in(kept["sample_id"], pa.array(sorted(ids), pa.uint64()))).to_pylist()
    originals = {row["sample_id"]: row for row in found}
    (scored,) = inputs["t2i/scored"]
    images = thumbnails_of(scored, [*found, *(row for rows in sheets.values() for row in rows)])
    for name, rows in sheets.items():
        shown, title = [images[row["source"]] for row in rows], title_of(name)
        if name.endswith("duplicate"):
            firsts = (images[originals[row["duplicate_of"]]["source"]] for row in rows)
            shown = [_join_side_by_side(first, image) for first, image in zip(firsts, shown, strict=True)]
            title += " (left: the image that was kept)"
        yield name, contact_sheet(shown, [row["detail"] or label(row) for row in rows], title=title)


def _join_side_by_side(first: Image.Image, second: Image.Image) -> Image.Image:
    """Put two images side by side, scaled to the same height."""
    height = max(first.height, second.height)
    pair = [image.resize((max(1, image.width * height // image.height), height)) for image in (first, second)]
    sheet = Image.new("RGB", (pair[0].width + PAIR_GAP + pair[1].width, height), "white")
    sheet.paste(pair[0], (0, 0))
    sheet.paste(pair[1], (pair[0].width + PAIR_GAP, 0))
    return sheet
