"""Recognise images that were taken down ("forgotten"), even if renamed, recaptioned or re-encoded.

A home keeps a table with a row for each forgotten sample id. For an image, the row also has the file's
checksum and the visual signature that deduplication compares (see `pictures.looks`). For a video clip, the
row has the clip's name and its video's checksum, because a clip's id changes whenever its start or end moves.
For an edit, a dialogue or a clip, the row has its content keys, which survive an edit of its texts.

Shapes: N forgotten images.
"""

from __future__ import annotations

import hashlib
import re
from collections import defaultdict
from collections.abc import Mapping
from typing import Any

import numpy as np
import pyarrow as pa

from nextscale.infra.files import storage
from nextscale.infra.outputs.formats import require_format
from nextscale.infra.outputs.manifest import read_table
from nextscale.jobs.curate.content_keys import compute_keys
from nextscale.jobs.curate.pictures.looks import COLUMNS, Looks
from nextscale.jobs.ingest.sources import (
    AnyRecord,
    Record,
    list_images,
)
from nextscale.jobs.ingest.sources.places import CLIP_TIMES

REASON = "forgotten"

_FORMAT_KEY, _FORMAT = b"nextscale.format", 1
SCHEMA = pa.schema(
    [
        ("sample_id", pa.uint64()),
        ("sha256", pa.string()),
        ("perceptual_hash", pa.uint64()),
        ("colours", pa.binary()),
        ("luminance", pa.binary()),
        ("clip", pa.string()),
        ("video_sha256", pa.string()),  # null if the clip had been purged before this row was written
        ("content_keys", pa.list_(pa.string())),
        ("siblings", pa.list_(pa.uint64())),  # the records that had the same images, and may stay
    ],
    {_FORMAT_KEY: str(_FORMAT)},
)

EMBEDDED_IMAGES = pa.field(
    "embedded_images",
    pa.list_(
        pa.struct(
            [
                ("source", pa.string()),
                *map(SCHEMA.field, ("sha256", "perceptual_hash", "colours", "luminance")),
            ]
        )
    ),
)
"""The column in which a measuring stage lists the images inside a record, such as those of a page.

Each image has its name in the source or its URL, and its signature from `pictures.measures`. It can then be
traced and forgotten by that name, which forgets every record that shows it or a copy of it.
"""

_MAX_DISTANCE, _MAX_COLOUR_DIFFERENCE = 12, 12.0
"""The largest Hamming distance of hashes, and the largest colour difference, at which an image is a copy.

Scaling and compression change many bits of a drawing's hash, but hardly change its colours.
"""

_CLIP = re.compile(rf"(?P<video>.*){CLIP_TIMES}", re.DOTALL)


def read_signatures(uri: str) -> pa.Table:
    """Read the table of forgotten ids and image signatures. Return an empty table if the file is missing.

    Raises:
        UserError: a newer release wrote the table.
    """
    table = read_table(uri) if storage.exists(uri) else SCHEMA.empty_table()
    require_format(int(table.schema.metadata[_FORMAT_KEY]), _FORMAT, "the list of forgotten images", uri)
    return table


class ForgottenImages:
    """A matcher that recognises forgotten records by sample id, file checksum or visual similarity."""

    def __init__(self, signatures: pa.Table) -> None:
        self._ids = set(signatures["sample_id"].to_pylist())
        self._checksums = set(signatures["sha256"].drop_null().to_pylist())
        self._looks = Looks.of(signatures.filter(signatures["luminance"].is_valid()))
        self._siblings = dict[str, set[int]]()
        self._spans = defaultdict[str, list[tuple[float, float]]](list)
        for row in signatures.select(
            [name for name in SCHEMA.names[-4:] if name in signatures.column_names]
        ).to_pylist():
            for key in row.get("content_keys") or ():
                self._siblings.setdefault(key, set()).update(row["siblings"])
            if clip := _CLIP.fullmatch(row.get("clip") or ""):
                self._spans[row["video_sha256"] or clip["video"]].append(
                    (float(clip["start"]), float(clip["end"]))
                )

    def has(self, row: Mapping[str, Any], record: AnyRecord | None = None) -> bool:
        """Return whether a measured record matches a forgotten id, checksum or image signature.

        If `record` has several images, all their checksums are compared, as are the `EMBEDDED_IMAGES`.
        """
        if any(map(self.has, list_embedded(row))):
            return True
        files = () if record is None or isinstance(record, Record) else list_images(record)
        checksums = [hashlib.sha256(one).hexdigest() for one in files]
        if isinstance(checksum := row.get("sha256"), str):  # The row of an edit has a list here.
            checksums.append(checksum)
        if row["sample_id"] in self._ids or self._checksums.intersection(checksums):
            return True
        keys = self._siblings.keys() & compute_keys(row) if self._siblings else ()
        if any(row["sample_id"] not in self._siblings[key] for key in keys):
            return True
        if self._spans and self._overlaps_clip(row):
            return True
        return bool(row.get("sha256") and row.get("luminance")) and self.has_copy(row)

    def has_copy(self, row: Mapping[str, Any]) -> bool:
        """Return whether the measures of an image or a video frame match a forgotten image's signature."""
        distances_N = np.bitwise_count(self._looks.hashes_N ^ np.uint64(row["perceptual_hash"]))
        if not len(near := np.flatnonzero(distances_N <= _MAX_DISTANCE)):
            return False
        own = Looks.of(pa.Table.from_pylist([{name: row[name] for name in COLUMNS}], SCHEMA))
        return self._looks.first_like(own, 0, near, _MAX_COLOUR_DIFFERENCE) is not None

    def _overlaps_clip(self, row: Mapping[str, Any]) -> bool:
        """Return whether a row is a video clip that shares some time with a forgotten clip of its video."""
        clip = _CLIP.fullmatch(row.get("source") or "") if "end" in row else None
        if clip is None:
            return False
        spans = (
            span for key in (row.get("sha256"), clip["video"]) for span in self._spans.get(key or "", ())
        )
        return any(start < float(clip["end"]) and float(clip["start"]) < end for start, end in spans)


def list_embedded(row: Mapping[str, Any]) -> list[dict[str, Any]]:
    """Return the `EMBEDDED_IMAGES` of a row, each with the id that `Document.origins` gives its file."""
    images = row.get(EMBEDDED_IMAGES.name) or ()
    return [one | {"sample_id": int(one["sha256"][:16], 16)} for one in images if one.get("sha256")]
