"""Draw the charts of subject curation: sheets of images and pairs, and charts of types and similarities."""

from __future__ import annotations

import math
import textwrap
from collections import Counter
from collections.abc import Callable, Mapping
from itertools import pairwise

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
from PIL import Image, ImageDraw

from nextscale.infra.outputs.manifest import Output
from nextscale.infra.reporter import Reporter
from nextscale.jobs.common.charts.bars import bar_chart
from nextscale.jobs.common.charts.sheets import contact_sheet, paste_framed
from nextscale.jobs.common.charts.style import INK, MUTED, PAPER, encode_picture, font
from nextscale.jobs.curate.catalogue import kept_rows
from nextscale.jobs.curate.pictures.thumbnails import thumbnails_of
from nextscale.jobs.curate.show import Row, by_reason, sample, show, show_stages, title_of
from nextscale.jobs.curate.subject.documents import SIDES

SHEET_PICTURES = 18
SHEET_PAIRS = 6
"""The number of pairs on a preview sheet. More would not fit at a readable size."""
BINS = 20

_CELL = 68
_ARROW = 30
_GAP = 12
_MARGIN = 14
_TEXT_WIDTH = 190
_CHARACTERS = 27
_TEXT_LINES = 3
_LINE_HEIGHT = 15
_TITLE_HEIGHT = 30
_COLUMNS = 2
_BLOCK = 2 * _CELL + _ARROW + _GAP + _TEXT_WIDTH


def show_grouped(output: Output, report: Reporter, catalogue: pa.Table, scored: str) -> None:
    """Publish contact sheets of the kept images and of each rejection reason, and a chart of group sizes."""
    sheets = by_reason(catalogue, SHEET_PICTURES)
    thumbnails = thumbnails_of(scored, (row for rows in sheets.values() for row in rows))
    for name, rows in sheets.items():
        labels = [row["detail"] or _short_group_name(row["group"]) for row in rows]
        images = [thumbnails[row["source"]] for row in rows]
        show(output, report, name, contact_sheet(images, labels, cell=_CELL))
    sizes = Counter(Counter(kept_rows(catalogue)["group"].to_pylist()).values())
    bars = {f"{size} images": float(sizes[size]) for size in sorted(sizes)}
    show(output, report, "groups", bar_chart(bars, "Group sizes", "groups"))


def show_candidates(
    output: Output, report: Reporter, catalogue: pa.Table, scored: str, pictures: pa.Table
) -> None:
    """Publish sheets of the kept pairs and of each rejection reason, and a histogram of all similarities.

    Args:
        output: the stage's output.
        report: the receiver of the charts' locations.
        catalogue: the stage's catalogue, with one row per pair.
        scored: the output folder of the finished stage that has the thumbnails.
        pictures: the catalogue rows of the images, including all images of the pairs.
    """
    sheets = by_reason(catalogue, SHEET_PAIRS)
    _show_pairs(output, report, sheets, scored, pictures, lambda row: _short_group_name(row["group"]))
    cosines = catalogue["similarity"].to_numpy()
    kept = catalogue["status"].to_numpy(zero_copy_only=False) == "kept"
    edges = np.histogram_bin_edges(cosines, BINS) if len(cosines) else np.array([0.0, 1.0])
    names = [f"{low:.3f} to {high:.3f}" for low, high in pairwise(edges)]
    every, stay = (
        dict(zip(names, np.histogram(values, edges)[0].astype(float).tolist(), strict=True))
        for values in (cosines, cosines[kept])
    )
    title = "Similarity of the pairs within a group (marker: kept)"
    show(output, report, "similarity", bar_chart(every, title, "pairs", stay))


def show_confirmed(
    output: Output, report: Reporter, catalogue: pa.Table, scored: str, pictures: pa.Table
) -> None:
    """Publish sheets of kept pairs by type and rejected pairs by reason, a chart of types, and a funnel.

    The arguments are as in `show_candidates`, except that the catalogue has the column `stage`.
    """
    own = catalogue.filter(pc.equal(catalogue["stage"], "confirmed"))
    sheets = by_reason(own, SHEET_PAIRS)
    sheets.pop("kept", None)
    kept = kept_rows(own)
    types = Counter(kept["subject_type"].to_pylist())
    for kind in sorted(types):
        sheets[f"kept-{kind}"] = sample(kept.filter(pc.equal(kept["subject_type"], kind)), SHEET_PAIRS)
    _show_pairs(
        output, report, sheets, scored, pictures, lambda row: row["instruction"] or row["detail"] or ""
    )
    bars = {kind: float(types[kind]) for kind in sorted(types)}
    show(output, report, "types", bar_chart(bars, "Pairs by subject type", "pairs"))
    show_stages(output, report, catalogue, ("candidates", "confirmed"), "Pairs kept by each stage")


def _show_pairs(
    output: Output,
    report: Reporter,
    sheets: Mapping[str, list[Row]],
    scored: str,
    pictures: pa.Table,
    words: Callable[[Row], str],
) -> None:
    """Draw and publish a sheet for each named list of pairs. `words` returns the text beside a pair."""
    sources = {row[side] for rows in sheets.values() for row in rows for side in SIDES}
    shown = pictures.filter(pc.is_in(pictures["source"], pa.array(sources, pa.string())))
    images = thumbnails_of(scored, shown.select(["source", "shard"]).to_pylist())
    for name, rows in sheets.items():
        show(output, report, name, _sheet(rows, images, title_of(name), words))


def _sheet(
    rows: list[Row], images: Mapping[str, Image.Image], title: str, words: Callable[[Row], str]
) -> bytes:
    """Draw a two-column sheet that shows each pair's images, subject (if any), similarity and text."""
    columns = min(_COLUMNS, len(rows))
    lines = math.ceil(len(rows) / columns)
    width = 2 * _MARGIN + max(columns * (_BLOCK + _GAP) - _GAP, math.ceil(font(16).getlength(title)))
    height = 2 * _MARGIN + _TITLE_HEIGHT + lines * (_CELL + _GAP) - _GAP
    sheet = Image.new("RGB", (width, height), PAPER)
    pen = ImageDraw.Draw(sheet)
    pen.text((_MARGIN, _MARGIN - 3), title, INK, font(16))
    for number, row in enumerate(rows):
        line, column = divmod(number, columns)
        x, y = _MARGIN + column * (_BLOCK + _GAP), _MARGIN + _TITLE_HEIGHT + line * (_CELL + _GAP)
        for side, left in zip(SIDES, (x, x + _CELL + _ARROW), strict=True):
            paste_framed(sheet, images[row[side]], left, y, _CELL, Image.Resampling.LANCZOS)
        middle, tip = y + _CELL // 2, x + _CELL + _ARROW - 8
        pen.line((x + _CELL + 8, middle, tip, middle), MUTED, 2)
        pen.polygon(((tip + 2, middle), (tip - 5, middle - 5), (tip - 5, middle + 5)), MUTED)
        left = x + 2 * _CELL + _ARROW + _GAP
        mark = f"{row.get('subject') or 'cosine'}  {row['similarity']:.3f}"
        pen.text((left, y), mark, MUTED, font(12))
        wrapped = textwrap.wrap(words(row), _CHARACTERS, max_lines=_TEXT_LINES, placeholder=" …")
        for place, text in enumerate(wrapped, start=1):
            pen.text((left, y + place * _LINE_HEIGHT), text, INK, font(12, text))
    return encode_picture(sheet)


def _short_group_name(group: str) -> str:
    """Return the last path component of a group's name."""
    return group.rstrip("/").rpartition("/")[2]
