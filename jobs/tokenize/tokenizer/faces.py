"""The job `tokenizer/faces`: find the curated images with faces, which training oversamples (paper 3.1).

Two of OpenCV's frontal Haar cascades must agree: the first proposes faces, and the second confirms them. They
find upright faces that look at the camera and measure at least about a twentieth of the image's longer side.
Illustrated faces count too. Each curated tar is one work unit, and yields one Parquet file with a row per
image.
"""

from __future__ import annotations

import tarfile
from collections.abc import Iterator, Sequence
from functools import cache
from heapq import nsmallest
from itertools import islice
from pathlib import PurePosixPath
from typing import Any, NamedTuple

import cv2
import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
from cv2.data import haarcascades
from PIL import Image, ImageDraw

from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.hardware.out_of_memory import explain_out_of_memory
from nextscale.infra.job import JobSpec, Resources, commit
from nextscale.infra.outputs.catalogue import Counts, count
from nextscale.infra.outputs.document import ImageSegment
from nextscale.infra.outputs.manifest import FileEntry, Manifest, Output, Receipt, read_manifest, read_table
from nextscale.infra.reporter import Reporter
from nextscale.jobs.common.charts.sheets import contact_sheet
from nextscale.jobs.common.charts.style import ORANGE
from nextscale.jobs.common.formats.curated_tars import iter_unit
from nextscale.jobs.common.media.images import DecodeError, decode
from nextscale.jobs.common.runtime.unit_progress import track
from nextscale.jobs.common.runtime.units import Unit, run_units
from nextscale.jobs.tokenize.tokenizer.settings import FaceSettings

SUFFIX = ".faces.parquet"
SHEET_PICTURES = 24

_SIDE = 512
"""The maximum length, in pixels, of the longer side of the downscaled copy that is searched for faces."""
_MIN_FACE_SIDE = 24
"""The minimum side of a detected face, in pixels of the downscaled image that is searched.

Smaller detections are mostly texture or barely visible.
"""
_PROPOSE = ("frontalface_alt2", 5)
_CONFIRM = ("frontalface_alt", 3)
"""The Haar cascade that confirms proposed faces, and the number of overlapping detections it requires.

It rejects most false positives of the cascade in `_PROPOSE`, and hardly any real faces.
"""
_AGREEMENT = 0.5
"""The fraction of the smaller box that two boxes must have in common to count as the same face."""

_SCHEMA = pa.schema(
    [
        pa.field("sample_id", pa.uint64(), nullable=False),
        pa.field("member", pa.string(), nullable=False),
        pa.field("faces", pa.int32()),
        pa.field("largest", pa.float64()),
        pa.field("reason", pa.string()),
    ]
)
"""The schema of the face table, with one row per image.

`largest` is the fraction of the image's area that its largest face covers. An image with a `reason` could not
be decoded, and was not searched.
"""


class Box(NamedTuple):
    """A rectangle in pixel coordinates. `right` and `bottom` are exclusive."""

    left: int
    top: int
    right: int
    bottom: int

    @property
    def area(self) -> int:
        """The area in pixels, which is 0 for an empty rectangle."""
        return max(0, self.right - self.left) * max(0, self.bottom - self.top)


def find_faces(picture: Image.Image) -> list[Box]:
    """Detect the faces in an RGB image, and return their boxes in its pixel coordinates, largest first.

    The result is deterministic, and the image may have any size.
    """
    copy = picture.convert("L")
    copy.thumbnail((_SIDE, _SIDE), Image.Resampling.LANCZOS)
    proposed = _detect(copy, *_PROPOSE)
    confirmed = _detect(copy, *_CONFIRM) if proposed else []
    found = [box for box in proposed if any(_agree(box, other) for other in confirmed)]
    x, y = picture.width / copy.width, picture.height / copy.height
    faces = [Box(*map(round, (b.left * x, b.top * y, b.right * x, b.bottom * y))) for b in found]
    return sorted(faces, key=lambda box: (-box.area, box))


def faces_by_member(folders: Sequence[str]) -> dict[tuple[int, str], int]:
    """Return the number of faces in each image that has any, keyed by (sample id, tar member).

    Args:
        folders: finished outputs of `tokenizer/faces`.
    """
    return {
        (row["sample_id"], row["member"]): row["faces"]
        for folder in folders
        for path in read_manifest(folder).paths(SUFFIX)
        for row in _with_faces(folder, path)
    }


def run(spec: JobSpec[FaceSettings], report: Reporter) -> Manifest:
    """Detect faces in every curated image of a drop. An undecodable image gets a row with the reason.

    Raises:
        UserError: a curated tar is damaged.
    """
    output = Output(spec.output)
    (captioned,) = spec.inputs["t2i/captioned"]
    tars = [entry for entry in read_manifest(captioned).files if entry.path.endswith(".tar")]
    units = [Unit(PurePosixPath(entry.path).stem, entry, max(1, entry.rows)) for entry in tars]
    if spec.inference.wants_gpu:
        report.log("faces are found on CPUs, and no GPU is reserved: OpenCV's cascades cannot use one")
    workers = spec.resources.workers or spec.inference.workers
    receipts = run_units(
        output,
        units,
        FaceCounter,
        report,
        Resources(workers=workers),
        arguments=(output, captioned),
        noun="images",
    )
    if sheet := _sheet(captioned, spec.output, tars, receipts):
        report.picture("faces", output.picture("faces", sheet))
    files = [entry for receipt in receipts for entry in receipt.files]
    counts = sum((receipt.counts for receipt in receipts), Counts())
    found = sum(receipt.metadata["with_faces"] for receipt in receipts)
    return commit(spec, files, counts, {"with_faces": found, "share": found / max(1, counts.kept)})


class FaceCounter:
    """A worker that counts the faces in each image of a curated tar. A unit's payload is the tar's entry."""

    def __init__(self, output: Output, captioned: str) -> None:
        cv2.setNumThreads(1)  # the other cores belong to other workers
        self._output = output
        self._captioned = captioned

    def __call__(self, unit: Unit[FileEntry]) -> Receipt:
        """Write `data/<unit>.faces.parquet` with a row per image of the unit's tar, and return a receipt."""
        fix = "Lower it, then run again: finished work is kept"
        with explain_out_of_memory("there is too little memory to find faces", "inference.workers", fix):
            rows = [_search_image(*picture) for picture in track(_iter_images(self._captioned, unit.payload))]
        table = pa.Table.from_pylist(rows, schema=_SCHEMA)
        outcomes = [("rejected", row["reason"]) if row["reason"] else ("kept", None) for row in rows]
        return Receipt(
            unit=unit.name,
            files=(self._output.publish_table(f"data/{unit.name}{SUFFIX}", table),),
            counts=count(len(rows), outcomes),
            metadata={"with_faces": sum(bool(row["faces"]) for row in rows)},
        )


def _search_image(sample_id: int, member: str, data: bytes) -> dict[str, Any]:
    """Detect the faces in an encoded image, and return the image's row of the face table."""
    row: dict[str, Any] = dict.fromkeys(_SCHEMA.names) | {"sample_id": sample_id, "member": member}
    try:
        picture = decode(data)
    except DecodeError as error:
        return row | {"reason": error.reason}
    faces = find_faces(picture)
    largest = faces[0].area / (picture.width * picture.height) if faces else 0.0
    return row | {"faces": len(faces), "largest": largest}


def _iter_images(folder: str, tar: FileEntry) -> Iterator[tuple[int, str, bytes]]:
    """Yield the sample id, member name and bytes of every image in a curated tar.

    Raises:
        UserError: the tar cannot be read to its end. The documents are counted, because a tar that is
            truncated between members raises no error itself.
    """
    found, why = 0, ""
    try:
        for document, media in iter_unit(folder, tar.path):
            found += 1
            for segment in document.segments:
                if isinstance(segment, ImageSegment):
                    yield document.sample_id, segment.member, media[segment.member]
    except (tarfile.TarError, ValueError, EOFError) as error:
        why = f", {error}"
    if found != tar.rows:
        what = f"the shard is damaged: {found} of {tar.rows} documents{why}"
        raise UserError(what, storage.join(folder, tar.path), "Remove its folder and curate again")


def _detect(grey: Image.Image, cascade: str, windows: int) -> list[Box]:
    least = (_MIN_FACE_SIDE, _MIN_FACE_SIDE)
    found = _load(cascade).detectMultiScale(np.asarray(grey), minNeighbors=windows, minSize=least)
    return [Box(int(x), int(y), int(x + width), int(y + height)) for x, y, width, height in found]


@cache
def _load(cascade: str) -> Any:
    return cv2.CascadeClassifier(f"{haarcascades}haarcascade_{cascade}.xml")


def _agree(box: Box, other: Box) -> bool:
    both = Box(*map(max, box[:2], other[:2], strict=True), *map(min, box[2:], other[2:], strict=True))
    return both.area >= _AGREEMENT * min(box.area, other.area)


def _with_faces(folder: str, path: str) -> list[dict[str, Any]]:
    table = read_table(storage.join(folder, path), ["sample_id", "member", "faces"])
    return list(table.filter(pc.greater(table["faces"], 0)).to_pylist())


def _sheet(
    captioned: str, folder: str, tars: Sequence[FileEntry], receipts: Sequence[Receipt]
) -> bytes | None:
    """Return a PNG contact sheet of images with their faces outlined, or None if no image has a face.

    The sheet shows the images with the smallest sample ids. Ids are hashes, so this is a random sample. These
    images also come first in their tars, so little has to be read.
    """
    found = (
        (row["sample_id"], row["member"], tar.path)
        for tar, receipt in zip(tars, receipts, strict=True)
        for row in _with_faces(folder, receipt.files[0].path)
    )
    drawn = nsmallest(SHEET_PICTURES, found)
    entries = {tar.path: tar for tar in tars}
    shown = []
    for path in dict.fromkeys(path for _, _, path in drawn):
        wanted = {member for _, member, place in drawn if place == path}
        found_here = (data for _, member, data in _iter_images(captioned, entries[path]) if member in wanted)
        shown += [_outline_faces(decode(data)) for data in islice(found_here, len(wanted))]
    if not shown:
        return None
    pictures, labels = zip(*shown, strict=True)
    return contact_sheet(pictures, labels, title="Images with faces")


def _outline_faces(picture: Image.Image) -> tuple[Image.Image, str]:
    """Outline the faces in an image, shrink it to a thumbnail, and return it with a label."""
    faces = find_faces(picture)
    pen = ImageDraw.Draw(picture)
    for face in faces:
        pen.rectangle(face, outline=ORANGE, width=max(2, max(picture.size) // 40))
    share = faces[0].area / (picture.width * picture.height)
    picture.thumbnail((_SIDE, _SIDE))
    return picture, f"{len(faces)} face{'s' * (len(faces) > 1)}, {share:.1%}"
