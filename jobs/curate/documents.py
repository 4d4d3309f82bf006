"""Parts of documents that several families have in common."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from nextscale.infra.document import Document, Family, ImageSegment, Segment, TextSegment, format_id
from nextscale.jobs.formats.curated_tars import Media


def caption_of(document: Document) -> str:
    """The caption of a text-to-image document."""
    return next(part.text for part in document.segments if isinstance(part, TextSegment))


def picture_segment(sample_id: int, number: int, picture: Mapping[str, Any], loss: bool) -> ImageSegment:
    """Picture `number` of a document, from its `format`, `width`, `height` and `sha256`."""
    return ImageSegment(
        member=f"{format_id(sample_id)}.{number}.{picture['format']}",
        width=picture["width"],
        height=picture["height"],
        sha256=picture["sha256"],
        loss=loss,
    )


def drawing_document(
    sample_id: int,
    family: Family,
    pictures: Sequence[Mapping[str, Any]],
    images: Sequence[bytes],
    instruction: str,
    metadata: dict[str, Any],
    reasoning: str = "",
) -> tuple[Document, Media]:
    """A document that asks for a picture: the others and the instruction, then the picture to learn.

    Args:
        sample_id: of the document.
        family: of the document.
        pictures: see `picture_segment`; the last one is learnt.
        images: their original bytes.
        instruction: what to do with the other pictures.
        metadata: of the document.
        reasoning: from the instruction to the picture, learnt before it.
    """
    last = len(pictures) - 1
    shown = [picture_segment(sample_id, n, picture, loss=n == last) for n, picture in enumerate(pictures)]
    segments: list[Segment] = [*shown[:-1], TextSegment(text=instruction, loss=False)]
    segments += [TextSegment(text=reasoning)] if reasoning else []
    document = Document(
        sample_id=sample_id, family=family, segments=(*segments, shown[-1]), metadata=metadata
    )
    return document, {segment.member: image for segment, image in zip(shown, images, strict=True)}
