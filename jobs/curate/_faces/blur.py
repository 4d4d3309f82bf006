"""Applies `curation.blur_faces` to documents. An image without a face keeps its bytes."""

from __future__ import annotations

import hashlib
import io
import sys
from collections.abc import Iterable, Iterator, Sequence

from PIL import Image, ImageDraw, ImageFilter

from nextscale.infra.document import Document, ImageSegment
from nextscale.jobs.curate._faces.detect import Box, Detector, detector
from nextscale.jobs.curate._faces.settings import FaceBlur
from nextscale.jobs.formats.curated_tars import Media
from nextscale.jobs.media.images import decode, decode_rgba

FACES = "blurred_faces"
"""The key of a document's metadata, and the column of a catalogue, with the number of blurred faces."""

_CELLS = 5
"""A face and its margins are reduced to this many pixels a side, so no deconvolution brings it back."""

_MARGIN = 0.3
"""On each side, as a share of the face's size. The blur fades out in its outer half."""

_LOSSLESS = ("png", "gif", "bmp", "tif")
_LARGEST_JPEG = 65_500
_SAME_SHAPE = 0.05
"""By how much the aspect ratios of an edit's images may differ for their faces to be at the same places."""


def blurred(
    documents: Iterable[tuple[Document, Media]], settings: FaceBlur | None
) -> Iterator[tuple[Document, Media]]:
    """The documents with blurred faces. Their ids stay, so that what was forgotten stays forgotten.

    Raises:
        UserError: the detector cannot be loaded.
    """
    detect = detector(settings) if settings else None
    for document, media in documents:
        yield _blurred(document, media, detect) if detect else (document, media)


def blur(image: Image.Image, boxes: Sequence[Box]) -> Image.Image:
    """A copy of an image in which nothing but coarse colours is left in some boxes."""
    image = image.copy()
    for x, y, width, height in boxes:
        dx, dy = _MARGIN * width, _MARGIN * height
        left, top = max(0, round(x - dx)), max(0, round(y - dy))
        right, bottom = min(image.width, round(x + width + dx)), min(image.height, round(y + height + dy))
        if right <= left or bottom <= top:
            continue
        size = (right - left, bottom - top)
        cells = image.crop((left, top, right, bottom)).resize((_CELLS, _CELLS), Image.Resampling.BOX)
        mask = Image.new("L", size)
        face = (x - left, y - top, x + width - left, y + height - top)
        around = (face[0] - dx / 2, face[1] - dy / 2, face[2] + dx / 2, face[3] + dy / 2)
        ImageDraw.Draw(mask).rectangle(around, fill=255)
        mask = mask.filter(ImageFilter.GaussianBlur(min(dx, dy) / 5))
        ImageDraw.Draw(mask).rectangle(face, fill=255)
        image.paste(cells.resize(size, Image.Resampling.BICUBIC), (left, top), mask)
    return image


def _blurred(document: Document, media: Media, detect: Detector) -> tuple[Document, Media]:
    images = {one.member: one for one in document.segments if isinstance(one, ImageSegment)}
    found = {member: detect(decode(media[member], sys.maxsize)) for member in images}
    if not (faces := sum(map(len, found.values()))):
        return document, media
    if document.family == "edit":  # a face that is found on one side only must not become the edit
        found = {member: _of_all(image, images, found) for member, image in images.items()}
    written: Media = {}
    for member, image in images.items():
        data = media[member]
        if found[member]:
            stem, _, suffix = member.rpartition(".")
            suffix, data = _encoded(blur(decode_rgba(data, sys.maxsize), found[member]), suffix)
            changed = {"member": f"{stem}.{suffix}", "sha256": hashlib.sha256(data).hexdigest()}
            images[member] = image.model_copy(update=changed)
        written[images[member].member] = data
    segments = tuple(
        images[one.member] if isinstance(one, ImageSegment) else one for one in document.segments
    )
    metadata = document.metadata | {FACES: faces}
    return document.model_copy(update={"segments": segments, "metadata": metadata}), written


def _of_all(image: ImageSegment, images: dict[str, ImageSegment], found: dict[str, list[Box]]) -> list[Box]:
    """The faces of an edit's images that have the shape of one of them, in its pixels."""
    boxes = []
    for member, other in images.items():
        sx, sy = image.width / other.width, image.height / other.height
        if abs(sx / sy - 1) < _SAME_SHAPE:
            boxes += [(x * sx, y * sy, width * sx, height * sy) for x, y, width, height in found[member]]
    return boxes


def _encoded(image: Image.Image, suffix: str) -> tuple[str, bytes]:
    """An RGBA image as PNG if it was lossless or is transparent, else as JPEG; without EXIF's thumbnail."""
    is_opaque = image.getchannel("A").getextrema()[0] == 255
    image, buffer = image.convert("RGB") if is_opaque else image, io.BytesIO()
    if is_opaque and suffix not in _LOSSLESS and max(image.size) <= _LARGEST_JPEG:
        image.save(buffer, "JPEG", quality=95, subsampling=0)
        return "jpg", buffer.getvalue()
    image.save(buffer, "PNG")
    return "png", buffer.getvalue()
