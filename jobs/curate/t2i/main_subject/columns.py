"""The columns that `t2i/located` stores for each photo. Importing this module loads no torch."""

from __future__ import annotations

import pyarrow as pa

CROP = ("crop_left", "crop_top", "crop_side")
"""A square in the pixels of the upright photo. From `t2i/typical` on, null means no crop."""

PROMINENCE, TYPICALITY, EMBEDDING = "subject_prominence", "subject_typicality", "embedding"

MEASURES = (*CROP, PROMINENCE)
"""The columns that are also in the catalogue."""

SUFFIX = ".subjects.parquet"
"""The ending of a unit's table."""

SCHEMA = pa.schema(
    [
        ("sample_id", pa.uint64()),
        ("source", pa.string()),
        *((name, pa.int32()) for name in CROP),
        (PROMINENCE, pa.float64()),
        (EMBEDDING, pa.binary()),  # fp16, little-endian
    ]
)
