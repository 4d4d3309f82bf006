"""Blur the faces in documents, as `curation.blur_faces` specifies. Images without faces stay unchanged."""

from __future__ import annotations

import hashlib
import sys
from collections.abc import Iterable, Iterator, Sequence

from PIL import Image, ImageDraw, ImageFilter

from nextscale.infra.families import SPECS
from nextscale.infra.outputs.document import Document, ImageSegment
from nextscale.jobs.common.formats.curated_tars import Media
from nextscale.jobs.common.media.images import decode
from nextscale.jobs.common.media.portable import encode_png_or_jpeg
from nextscale.jobs.common.runtime.earlier import Earlier
from nextscale.jobs.common.runtime.loaded_models import keep_loaded
from nextscale.jobs.curate.faces.detect import Box, Detector, detector
from nextscale.jobs.curate.faces.settings import FaceBlur
from nextscale.model.images.decoding import decode_rgba

FACES = "blurred_faces"
"""The name of the document metadata key and the catalogue column that hold the number of blurred faces."""

_CELLS = 5
"""The side length in pixels to which a face and its margin are reduced, so no deconvolution can restore it.
"""

_MARGIN = 0.3
"""The blurred margin on each side of a face, as a fraction of its size. The blur fades in the outer half."""

_SAME_SHAPE = 0.05
"""The largest relative difference of aspect ratios at which the images of an edit share their face boxes."""


def blur_documents(
    documents: Iterable[tuple[Document, Media]],
    settings: FaceBlur | None,
    earlier: Earlier[tuple[Document, Media]] | None = None,
) -> Iterator[tuple[Document, Media]]:
    """Yield the documents with the faces in their images blurred, or unchanged if `settings` is None.

    Sample ids do not change, so takedowns by id still apply. An image that an `earlier` output has already
    blurred is copied from that output.

    Raises:
        UserError: the detector cannot be loaded.
    """
    detect = keep_loaded(settings, lambda: detector(settings)) if settings else None
    for document, media in documents:
        if detect and earlier and (found := earlier.get(document.sample_id)):
            (*_, image), faces = found[0].segments, found[0].metadata.get(FACES)
            metadata = document.metadata | ({FACES: faces} if faces else {})
            update = {"segments": (*document.segments[:-1], image), "metadata": metadata}
            yield document.model_copy(update=update), found[1]
        else:
            yield _blur_document(document, media, detect) if detect else (document, media)


def blur(image: Image.Image, boxes: Sequence[Box]) -> Image.Image:
    """Return a copy of the image in which each box is blurred so that only coarse colours remain."""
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


def _blur_document(document: Document, media: Media, detect: Detector) -> tuple[Document, Media]:
    """Detect and blur the faces in one document's images, and record their number in its metadata."""
    images = {one.member: one for one in document.segments if isinstance(one, ImageSegment)}
    found = {member: detect(decode(media[member], sys.maxsize)) for member in images}
    if not (faces := sum(map(len, found.values()))):
        return document, media
    # Blur every face in all images of an edit. Otherwise a face detected in only one image would become part
    # of the edit that the model learns.
    if SPECS[document.family].has_aligned_images:
        found = {member: _collect_aligned_faces(image, images, found) for member, image in images.items()}
    written: dict[str, bytes] = {}
    for member, image in images.items():
        data = media[member]
        if found[member]:
            stem, _, suffix = member.rpartition(".")
            suffix, data = encode_png_or_jpeg(blur(decode_rgba(data, sys.maxsize), found[member]), suffix)
            changed = {"member": f"{stem}.{suffix}", "sha256": hashlib.sha256(data).hexdigest()}
            images[member] = image.model_copy(update=changed)
        written[images[member].member] = data
    segments = tuple(
        images[one.member] if isinstance(one, ImageSegment) else one for one in document.segments
    )
    metadata = document.metadata | {FACES: faces}
    return document.model_copy(update={"segments": segments, "metadata": metadata}), written


def _collect_aligned_faces(
    image: ImageSegment, images: dict[str, ImageSegment], found: dict[str, list[Box]]
) -> list[Box]:
    """Collect the face boxes from an edit's images with the aspect ratio of `image`, scaled to its size."""
    boxes = []
    for member, other in images.items():
        sx, sy = image.width / other.width, image.height / other.height
        if abs(sx / sy - 1) < _SAME_SHAPE:
            boxes += [(x * sx, y * sy, width * sx, height * sy) for x, y, width, height in found[member]]
    return boxes
