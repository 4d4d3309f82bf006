"""Prepare curated documents for encoding: decode their pictures and fit each to its scale schedule.

Shapes: H W pixels, 3 channels.
"""

from __future__ import annotations

import hashlib
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import Any, Literal

import numpy as np
import numpy.typing as npt

from nextscale.infra.document import Document, ImageSegment, format_id
from nextscale.jobs.extract.settings import Views
from nextscale.jobs.extract.views import canvas, views_of
from nextscale.jobs.formats.curated_tars import Media
from nextscale.jobs.media.images import DecodeError, decode, fit_to, require_size
from nextscale.jobs.runtime.ahead import Load
from nextscale.jobs.runtime.attempts import UNEXPECTED, die
from nextscale.model.scales import ScaleSchedule, nearest


@dataclass(frozen=True)
class Refusal:
    """Why a document has no tokens."""

    sample_id: int
    status: Literal["rejected", "errored"]
    reason: str
    detail: str
    attempts: int | None = None
    """For errored documents: how often the document was tried."""

    def to_json(self) -> dict[str, Any]:
        """For receipts: the id as 16 hex digits, which every JSON reader keeps exact."""
        return {**vars(self), "sample_id": format_id(self.sample_id)}

    @classmethod
    def of(cls, sample_id: int, error: Exception, attempts: int = 1) -> Refusal:
        """A picture that cannot be decoded is rejected; anything else is an error."""
        if isinstance(error, DecodeError):
            return cls(sample_id, "rejected", error.reason, error.detail)
        detail = " ".join(f"{type(error).__name__}: {error}".split())[:200]
        return cls(sample_id, "errored", UNEXPECTED, detail, attempts)


@dataclass(frozen=True)
class Picture:
    """A picture in the size of its schedule, or of its views' canvas. Only predicted ones are corrected."""

    schedule: ScaleSchedule
    pixels_HW3: npt.NDArray[np.uint8]
    predicted: bool
    views: Views | None = field(default=None, kw_only=True)


@dataclass(frozen=True)
class Prepared:
    """A document with its pictures in order."""

    document: Document
    pictures: tuple[Picture, ...]


def prepare(
    document: Document, media: Media, schedules: Sequence[ScaleSchedule], views: Views | None = None
) -> Prepared | Refusal:
    """Decode the pictures of a document; any failure is returned as a refusal."""
    images = [segment for segment in document.segments if isinstance(segment, ImageSegment)]
    views = views_of(document, views)
    try:
        pictures = tuple(_picture(image, media[image.member], schedules, views) for image in images)
        return Prepared(document, pictures)
    except MemoryError:
        die()
    except Exception as error:
        return Refusal.of(document.sample_id, error)


def load(document: Document, media: Media) -> Load:
    """The memory that a prepared document takes: its bytes, and all pixels of its pictures."""
    images = [segment for segment in document.segments if isinstance(segment, ImageSegment)]
    pixels = sum(3 * image.width * image.height for image in images)
    return Load(max(1, len(images)), pixels + sum(map(len, media.values())))


def _picture(
    image: ImageSegment, data: bytes, schedules: Sequence[ScaleSchedule], views: Views | None
) -> Picture:
    if hashlib.sha256(data).hexdigest() != image.sha256:
        raise DecodeError("checksum", f"{image.member} is not the image that curation stored")
    # Curation has already accepted this size, so it is the limit here.
    picture = decode(data, image.width * image.height)
    schedule = nearest(schedules, *picture.size)
    if image.loss:
        require_size(picture, schedule.width, schedule.height)
    return Picture(schedule, np.asarray(fit_to(picture, canvas(schedule, views))), image.loss, views=views)
