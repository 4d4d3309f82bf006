"""Draw the previews of web documents: the kept and dropped images, and some documents in reading order."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from functools import lru_cache

import pyarrow as pa
from PIL import Image

from nextscale.infra.files import storage
from nextscale.infra.outputs.document import Document, TextSegment
from nextscale.infra.outputs.manifest import Output, read_table
from nextscale.infra.reporter import Reporter
from nextscale.jobs.common.charts.bars import bar_chart
from nextscale.jobs.common.charts.previews import load_preview
from nextscale.jobs.common.charts.sheets import contact_sheet
from nextscale.jobs.common.formats.curated_tars import Media
from nextscale.jobs.common.formats.tar_reader import CuratedTar
from nextscale.jobs.common.media.images import decode_reduced
from nextscale.jobs.curate.show import by_reason, ranked, reasons_of, sample, show, title_of
from nextscale.jobs.curate.stages import SUFFIX

_IMAGES, _DOCUMENTS, _COLUMNS, _CELL, _LABEL = 18, 6, 5, 160, 70


def show_images(output: Output, report: Reporter, outcomes: pa.Table, scored: str) -> None:
    """Publish a chart of the images' outcomes, and a sheet of different images for each outcome."""

    @lru_cache(maxsize=4)
    def read_thumbnails(shard: str) -> dict[str, list[bytes]]:
        table = read_table(storage.join(scored, f"data/{shard}{SUFFIX}"), ["source", "image_thumbnails"])
        return dict(zip(table["source"].to_pylist(), table["image_thumbnails"].to_pylist(), strict=True))

    if reasons := reasons_of(outcomes):
        show(output, report, "dropped-images", bar_chart(ranked(reasons), "Dropped images", "images"))
    distinct = {(row["sha256"], row["reason"]): row for row in outcomes.to_pylist() if row["sha256"]}
    # Rows are sampled by their `source`, which would choose all images of a few pages.
    named = [row | {"page": row["source"], "source": row["sha256"]} for row in distinct.values()]
    table = pa.Table.from_pylist(named, outcomes.schema.append(pa.field("page", pa.string())))
    for name, rows in by_reason(table, _IMAGES).items():
        images = [load_preview(read_thumbnails(row["shard"])[row["page"]][row["slot"]]) for row in rows]
        labels = [f"{row['name'].rpartition('/')[2]} {row['detail'] or ''}" for row in rows]
        show(output, report, f"images-{name}", contact_sheet(images, labels, title=title_of(name)))


def show_interleaved(output: Output, report: Reporter, kept: pa.Table) -> None:
    """Publish a sheet with a row for each of some documents."""
    rows = sample(kept.select(["source", "sample_id", "unit"]), _DOCUMENTS)
    ids, cells = {row["sample_id"] for row in rows}, list[tuple[Image.Image | None, str]]()
    for unit in sorted({row["unit"] for row in rows}):
        for document, media in CuratedTar(output.uri, f"data/{unit}.tar"):
            if document.sample_id in ids:
                cells += [*_iter_cells(document, media), *[(None, "")] * _COLUMNS][:_COLUMNS]
    if cells:
        images, labels = zip(*cells, strict=True)
        title = "A document per row. Below each image is the end of the text before it."
        show(output, report, "documents", contact_sheet(images, labels, _COLUMNS, _CELL, title))


def _iter_cells(document: Document, media: Media) -> Iterator[tuple[Image.Image, str]]:
    text = ""
    for segment in document.segments:
        if isinstance(segment, TextSegment):
            text = " ".join(segment.text.split())[-_LABEL:]
        else:
            yield load_preview(media[segment.member], _decode_thumbnail), text
            text = ""


def _decode_thumbnail(data: bytes) -> Image.Image:
    image = decode_reduced(data, _CELL, sys.maxsize)[0]
    image.thumbnail((_CELL, _CELL))
    return image
