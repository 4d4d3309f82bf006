"""Apply the crops that `t2i/typical` has chosen. A photo without a crop keeps its original bytes."""

from __future__ import annotations

from PIL import Image, ImageDraw

from nextscale.jobs.curate.originals import Row, crop_image
from nextscale.jobs.curate.t2i.main_subject.columns import CROP, find_crop


def crop_original(row: Row, data: bytes) -> tuple[Row, bytes]:
    """Return a catalogue row and its image as they go into a document: cropped, if the row has a crop.

    The sample id stays that of the original, so that lineage and takedowns still find the document.
    """
    if not (crop := find_crop(row)):
        return row, data
    left, top, side = crop
    return crop_image(row, data, (left, top, left + side, top + side))


def outline_crop(thumbnail: Image.Image, row: Row) -> Image.Image:
    """Return a copy of a photo's thumbnail with the outline of its crop."""
    left, top, side = (row[name] * thumbnail.width / row["width"] for name in CROP)
    outlined = thumbnail.convert("RGB")
    ImageDraw.Draw(outlined).rectangle(
        (left, top, left + max(0, side - 1), top + max(0, side - 1)), outline="cyan", width=2
    )
    return outlined
