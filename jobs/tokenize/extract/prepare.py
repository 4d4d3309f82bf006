"""Prepare curated documents for encoding: decode their images, and resize each to its scale schedule.

Shapes: H W pixels, 3 channels.
"""

from __future__ import annotations

import hashlib
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Any, Literal

import numpy as np
import numpy.typing as npt

from nextscale.infra.errors import UserError
from nextscale.infra.files.full_disk import is_disk_full
from nextscale.infra.outputs.document import Document, ImageSegment, format_id
from nextscale.jobs.common.formats.curated_tars import Media
from nextscale.jobs.common.media.images import (
    DecodeError,
    choose_decoded_side,
    decode_covering,
    get_full_size,
    require_size,
)
from nextscale.jobs.common.media.signatures import sign_image
from nextscale.jobs.common.runtime.ahead import Load
from nextscale.jobs.common.runtime.attempts import UNEXPECTED, die
from nextscale.jobs.tokenize.extract.settings import Views
from nextscale.jobs.tokenize.extract.views import canvas, views_of
from nextscale.model.images.resizing import fit_to
from nextscale.model.scales import ScaleSchedule, nearest


@dataclass(frozen=True)
class Refusal:
    """The record of why a document has no tokens: it was rejected, or it caused an error."""

    sample_id: int
    status: Literal["rejected", "errored"]
    reason: str
    detail: str
    attempts: int | None = None
    """The number of attempts to encode the document, if its status is `errored`."""

    def to_json(self) -> dict[str, Any]:
        """Return this record of a document without tokens as a JSON object for receipts.

        The sample id is written in hex, so that it stays exact.
        """
        return {**vars(self), "sample_id": format_id(self.sample_id)}

    @classmethod
    def of(cls, sample_id: int, error: Exception, attempts: int = 1) -> Refusal:
        """Build the record of why a document has no tokens, from the exception that the document caused.

        The status is `rejected` for a decoding error, and `errored` for any other.

        Raises:
            Exception: `error` itself, if it reports a full disk, which is not the document's fault.
        """
        if is_disk_full(error):
            raise error
        if isinstance(error, DecodeError):
            return cls(sample_id, "rejected", error.reason, error.detail)
        detail = " ".join(f"{type(error).__name__}: {error}".split())[:200]
        return cls(sample_id, "errored", UNEXPECTED, detail, attempts)


@dataclass(frozen=True)
class Picture:
    """A decoded image that is ready to tokenise, resized to its scale schedule.

    With augmented `views`, it has the larger size from which their crops are cut. Only a `predicted` image,
    which the model learns to generate, gets self-correction.
    """

    schedule: ScaleSchedule
    pixels_HW3: npt.NDArray[np.uint8]
    predicted: bool
    views: Views | None = field(default=None, kw_only=True)
    signature: bytes | None = field(default=None, kw_only=True)


@dataclass(frozen=True)
class Prepared:
    """A curated document together with its decoded images, in order."""

    document: Document
    pictures: tuple[Picture, ...]


def prepare(
    document: Document,
    media: Media,
    schedules: Sequence[ScaleSchedule],
    views: Views | None = None,
    reduces: bool = False,
) -> Prepared | Refusal:
    """Decode and resize the images of a document. The document's own failure is returned as a `Refusal`.

    With `reduces`, a large JPEG is decoded at a reduced size.

    Raises:
        UserError: an image cannot be read, for example because its tar is damaged.
    """
    images = [segment for segment in document.segments if isinstance(segment, ImageSegment)]
    views = views_of(document, views)
    try:
        pictures = tuple(_picture(image, media[image.member], schedules, views, reduces) for image in images)
        return Prepared(document, pictures)
    except MemoryError:
        die()
    except UserError:
        raise
    except Exception as error:
        return Refusal.of(document.sample_id, error)


def load(document: Document, media: Media, resized: int | None = None) -> Load:
    """Estimate a document's load on the prefetcher: its image count, and its encoded plus decoded bytes.

    `resized` is the number of pixels of a resized image. Without it, images count at their full size.
    """
    images = [segment for segment in document.segments if isinstance(segment, ImageSegment)]
    pixels = sum(3 * (resized or image.width * image.height) for image in images)
    return Load(max(1, len(images)), pixels + sum(map(len, media.values())))


def _picture(
    image: ImageSegment, data: bytes, schedules: Sequence[ScaleSchedule], views: Views | None, reduces: bool
) -> Picture:
    if hashlib.sha256(data).hexdigest() != image.sha256:
        raise DecodeError("checksum", f"{image.member} is not the image that curation stored")
    side = (
        choose_decoded_side(canvas(nearest(schedules, image.width, image.height), views)) if reduces else None
    )
    # Curation has already accepted the image's pixel count, so use it as the decoding limit.
    picture = decode_covering(data, side, image.width * image.height)
    schedule = nearest(schedules, *get_full_size(picture))
    if image.loss:
        require_size(picture, schedule.width, schedule.height)
    return Picture(
        schedule,
        np.asarray(fit_to(picture, canvas(schedule, views))),
        image.loss,
        views=views,
        signature=sign_image(picture),
    )
