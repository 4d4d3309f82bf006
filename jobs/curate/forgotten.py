"""Recognise images that were taken down ("forgotten"), even if renamed, re-encoded, mirrored or cropped.

A home keeps a table with a row for each forgotten sample id. For an image, the row also has the file's
checksum and the visual signature that deduplication compares (see `pictures.looks`). For a video clip, the
row has the clip's name and its video's checksum, because a clip's id changes whenever its start or end moves.
For an edit, a dialogue or a clip, the row has its content keys, which survive an edit of its texts. For an
edit, a dialogue or a page, it also has the signature of each file that no other record shows. For a page or a
text that is a file, it has the file's name.

Shapes: N forgotten images.
"""

from __future__ import annotations

import hashlib
import re
from collections import defaultdict
from collections.abc import Iterable, Mapping
from typing import Any

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from nextscale.infra.files import storage
from nextscale.infra.outputs.formats import require_format
from nextscale.infra.outputs.manifest import read_table
from nextscale.jobs.curate.content_keys import compute_keys
from nextscale.jobs.curate.pictures.crops import CropIndex
from nextscale.jobs.curate.pictures.looks import COLUMNS, Looks, mirror_signature
from nextscale.jobs.ingest.sources import (
    AnyRecord,
    Record,
    list_images,
)
from nextscale.jobs.ingest.sources.places import CLIP_TIMES

REASON = "forgotten"

_FORMAT_KEY, _FORMAT = b"nextscale.format", 1
_SIGNATURE = pa.struct(
    [
        ("sha256", pa.string()),
        ("perceptual_hash", pa.uint64()),
        ("colours", pa.binary()),
        ("luminance", pa.binary()),
    ]
)
SCHEMA = pa.schema(
    [
        ("sample_id", pa.uint64()),
        *_SIGNATURE,
        ("clip", pa.string()),
        ("video_sha256", pa.string()),  # null if the clip had been purged before this row was written
        ("content_keys", pa.list_(pa.string())),
        ("siblings", pa.list_(pa.uint64())),  # the records that had the same images, and may stay
        ("files", pa.list_(_SIGNATURE)),
        ("names", pa.list_(pa.string())),
    ],
    {_FORMAT_KEY: str(_FORMAT)},
)

EMBEDDED_IMAGES = pa.field("embedded_images", pa.list_(pa.struct([("source", pa.string()), *_SIGNATURE])))
"""The column in which a measuring stage lists the images inside a record, such as those of a page.

Each image has its name in the source or its URL, and its signature from `pictures.measures`. It can then be
traced and forgotten by that name, which forgets every record that shows it or a copy of it.
"""

MATCHED_COLUMNS = ["sample_id", "source", "reason", "pictures", EMBEDDED_IMAGES.name, *SCHEMA.names[1:5]]
"""The columns of a record's measures by which its files are recognised."""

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
        rows = signatures.to_pylist()
        images = [*rows, *(file for row in rows for file in row.get("files") or ())]
        self.ids = {row["sample_id"] for row in rows}
        self._checksums = {one["sha256"] for one in images if one["sha256"]}
        signed = [one for one in images if one["luminance"]]
        self._looks = Looks.of(pa.Table.from_pylist([*signed, *map(mirror_signature, signed)], SCHEMA))
        self._crops = CropIndex(self._looks)
        self._names = {name for row in rows for name in row.get("names") or ()}
        self._siblings = dict[str, set[int]]()
        self._spans = defaultdict[str, list[tuple[float, float]]](list)
        for row in rows:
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
        if row.get("source") in self._names or any(map(self.has, list_embedded(row))):
            return True
        files = () if record is None or isinstance(record, Record) else list_images(record)
        checksums = [hashlib.sha256(one).hexdigest() for one in files]
        checksums += [one["sha256"] for one in list_files(row)]
        if row["sample_id"] in self.ids or self._checksums.intersection(checksums):
            return True
        keys = self._siblings.keys() & compute_keys(row) if self._siblings else ()
        if any(row["sample_id"] not in self._siblings[key] for key in keys):
            return True
        if self._spans and self.overlaps_clip(row):
            return True
        return bool(row.get("sha256") and row.get("luminance")) and self.has_copy(row)

    def select_images(self, signatures: pa.Table) -> list[int]:
        """Return the sample ids of the rows that `has` matches, in a table of single images' signatures."""
        is_candidate_N = np.isin(signatures["sample_id"].to_numpy(), np.fromiter(self.ids, np.uint64))
        is_candidate_N |= np.asarray(pc.is_in(signatures["sha256"], pa.array(self._checksums, pa.string())))
        hashes_N = signatures["perceptual_hash"].fill_null(0).to_numpy()
        for own in self._looks.hashes_N:
            is_candidate_N |= np.bitwise_count(hashes_N ^ own) <= _MAX_DISTANCE
        is_candidate_N |= self._crops.select_near(hashes_N)
        return [row["sample_id"] for row in signatures.filter(is_candidate_N).to_pylist() if self.has(row)]

    def has_copy(self, row: Mapping[str, Any]) -> bool:
        """Return whether the measures of an image or a video frame match a forgotten image's signature."""
        return bool(self.list_copies(row))

    def list_copies(self, row: Mapping[str, Any]) -> list[int]:
        """Return the positions of the signatures that an image matches: as it is, mirrored or cropped."""
        distances_N = np.bitwise_count(self._looks.hashes_N ^ np.uint64(row["perceptual_hash"]))
        found = self._crops.find_originals(row)
        if len(near := np.flatnonzero(distances_N <= _MAX_DISTANCE)):
            own = Looks.of(pa.Table.from_pylist([{name: row[name] for name in COLUMNS}], SCHEMA))
            like = (self._looks.first_like(own, 0, one, _MAX_COLOUR_DIFFERENCE) for one in near[:, None])
            found += (at for at in like if at is not None)
        count = len(self._looks) // 2  # The mirrored signatures follow the others.
        return sorted({at % count for at in found})

    def overlaps_clip(self, row: Mapping[str, Any]) -> bool:
        """Return whether a row is a video clip that shares some time with a forgotten clip of its video."""
        clip = _CLIP.fullmatch(row.get("source") or "") if "end" in row else None
        if clip is None:
            return False
        spans = (
            span for key in (row.get("sha256"), clip["video"]) for span in self._spans.get(key or "", ())
        )
        return any(start < float(clip["end"]) and float(clip["start"]) < end for start, end in spans)


def list_files(row: Mapping[str, Any]) -> list[dict[str, Any]]:
    """Return the checksum of each file of a measured record, with the image's signature if that is stored."""
    if embedded := list_embedded(row):
        return embedded
    if isinstance(checksums := row.get("sha256"), str):
        return [{name: row.get(name) for name in ("sha256", *COLUMNS)}]
    return [{"sha256": one} for one in checksums or [one["sha256"] for one in row.get("pictures") or ()]]


def name_embedded(record: str, images: Iterable[Mapping[str, Any]]) -> list[dict[str, Any]]:
    """Return the `EMBEDDED_IMAGES` of a record whose images have no names, such as `a.jpg#image=2`."""
    return [{**image, "source": f"{record}#image={number}"} for number, image in enumerate(images, 1)]


def rename_embedded(row: dict[str, Any], old: str, new: str) -> dict[str, Any]:
    """Return a row in which the images that `name_embedded` has named follow their record's new name."""
    images = row.get(EMBEDDED_IMAGES.name)
    if not images or not images[0]["source"].startswith(f"{old}#image="):
        return row
    return row | {EMBEDDED_IMAGES.name: name_embedded(new, images)}


def list_embedded(row: Mapping[str, Any]) -> list[dict[str, Any]]:
    """Return the `EMBEDDED_IMAGES` of a row, each with the id that `Document.origins` gives its file."""
    images = row.get(EMBEDDED_IMAGES.name) or ()
    return [one | {"sample_id": int(one["sha256"][:16], 16)} for one in images if one.get("sha256")]
