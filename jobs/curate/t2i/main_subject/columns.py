"""The columns that `t2i/located` stores for each photo. Importing this module loads no torch."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

import pyarrow as pa

CROP = ("crop_left", "crop_top", "crop_side")
"""The names of the columns that define a photo's square crop, in pixels of the upright photo.

From `t2i/typical` on, null values mean that the photo is not cropped.
"""

PROMINENCE, TYPICALITY, EMBEDDING = "subject_prominence", "subject_typicality", "embedding"

MEASURES = (*CROP, PROMINENCE)
"""The columns that `t2i/located` copies to its catalogue: the crop, and how clearly a subject fills it."""

SUFFIX = ".subjects.parquet"
"""The file name suffix of the per-unit tables that hold each photo's subject crop and embedding."""

SCHEMA = pa.schema(
    [
        ("sample_id", pa.uint64()),
        ("source", pa.string()),
        *((name, pa.int32()) for name in CROP),
        (PROMINENCE, pa.float64()),
        (EMBEDDING, pa.binary()),  # fp16, little-endian
    ]
)


def find_crop(row: Mapping[str, Any]) -> tuple[int, int, int] | None:
    """Return the left, top and side of a catalogue row's crop, or None if its photo stays whole."""
    left, top, side = (row.get(name) for name in CROP)
    if left is None or top is None or side is None or side == row["width"] == row["height"]:
        return None
    return left, top, side
