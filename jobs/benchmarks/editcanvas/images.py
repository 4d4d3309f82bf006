"""Choose the images for an EditCanvas benchmark: large ones without a plain background (paper, appendix B).

Shapes: H rows and W columns of pixels, N pixels, C channels.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterator
from typing import Any

import numpy as np
import pyarrow as pa
from PIL import Image

from nextscale.infra.files import storage
from nextscale.infra.outputs.catalogue import BASE_FIELDS
from nextscale.infra.outputs.document import sample_id
from nextscale.jobs.benchmarks.editcanvas.samples import MAX_BYTES
from nextscale.jobs.benchmarks.settings import CanvasSamples
from nextscale.jobs.common.media.images import DecodeError, decode_reduced, picture_format
from nextscale.jobs.curate.quotas import lot

Row = dict[str, Any]

SCHEMA = pa.schema(
    [
        *BASE_FIELDS,
        *((name, pa.int32()) for name in ("width", "height")),
        ("plain", pa.float64()),
        *((name, pa.string()) for name in ("image", "category", "task", "instruction")),
    ]
)
"""The schema of the catalogue, which has a row for each file in the image folder."""

_SIDE = 128
_TOLERANCE = 6
"""The largest difference per channel, out of 255, between pixels of one colour. It allows for JPEG noise."""


def plain_border_fraction(image: Image.Image) -> float:
    """Return the fraction of an RGB image's border pixels that have the border's median colour."""
    pixels_HWC = np.asarray(image.resize((_SIDE, _SIDE), Image.Resampling.BOX), np.int16)
    outline_NC = np.concatenate([pixels_HWC[0], pixels_HWC[-1], pixels_HWC[:, 0], pixels_HWC[:, -1]])
    return float((abs(outline_NC - np.median(outline_NC, axis=0)).max(axis=1) <= _TOLERANCE).mean())


def choose(settings: CanvasSamples, seed: int) -> Iterator[tuple[Row, bytes]]:
    """Yield a catalogue row for each file in the image folder, with the file's bytes if it is kept.

    Only one file is in memory at a time. Files are opened in the order of a hash of their names, and only
    until `size` of them are kept.
    """
    folder = storage.absolute(settings.images)
    files = {file.uri.removeprefix(f"{folder}/"): file for file in storage.list_files(folder)}
    kept: dict[str, str] = {}
    for source in sorted(files, key=lambda source: lot(seed, "editcanvas", source)):
        row: Row = {"sample_id": sample_id("edit", [b"", source.encode()]), "source": source}
        data = b""
        if len(kept) == settings.size:
            row["reason"] = "not_chosen"
        elif files[source].bytes > MAX_BYTES:
            row |= {"reason": "too_many_bytes", "detail": f"the limit is {MAX_BYTES:,}"}
        else:
            row |= _measure(data := storage.read_bytes(files[source].uri), settings)
        if "image" in row and kept.setdefault(row["image"], source) != source:
            row |= {"reason": "exact_duplicate", "detail": f"of {kept[row.pop('image')]}"}
        yield (row | {"status": "rejected"}, b"") if "reason" in row else (row | {"status": "kept"}, data)


def _measure(data: bytes, settings: CanvasSamples) -> Row:
    """Measure an image's size and background, and return these catalogue columns.

    The result has a `reason` if the image is unsuitable, and otherwise its output path as `image`.
    """
    try:
        image, width, height = decode_reduced(data, _SIDE)
    except DecodeError as error:
        return {"reason": error.reason, "detail": error.detail}
    row: Row = {"width": width, "height": height, "plain": plain_border_fraction(image)}
    if min(width, height) < settings.min_side:
        return row | {"reason": "too_small", "detail": f"{width}x{height}, min_side is {settings.min_side}"}
    if row["plain"] > settings.max_plain:
        detail = f"{row['plain']:.2f}, max_plain is {settings.max_plain:g}"
        return row | {"reason": "plain_background", "detail": detail}
    return row | {"image": f"images/{hashlib.sha256(data).hexdigest()[:24]}.{picture_format(data)}"}
