"""Helpers that several families use to build documents and to read their captions."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any

from nextscale.infra.outputs.document import Document, Family, ImageSegment, Segment, TextSegment, format_id
from nextscale.jobs.common.formats.curated_tars import Media


def caption_of(document: Document) -> str:
    """Return the caption of a text-to-image document, which is its first text segment."""
    return next(part.text for part in document.segments if isinstance(part, TextSegment))


def picture_segment(sample_id: int, number: int, picture: Mapping[str, Any], loss: bool) -> ImageSegment:
    """Build the segment through which a training document refers to one of its image files.

    `picture` gives the image's `format`, `width`, `height` and `sha256`. The file's name in the tar is made
    of `sample_id`, `number` and the format. `loss` says whether the model is trained to generate the image.
    """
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
    """Build a document of input images, an instruction, optional reasoning and a target image to generate.

    The loss applies only to the reasoning and the target image.

    Args:
        sample_id: the document's id.
        family: the document's family.
        pictures: the `format`, `width`, `height` and `sha256` of each image. The last image is the target.
        images: the original bytes of each image.
        instruction: the text that says what to do with the input images.
        metadata: the document's metadata.
        reasoning: the chain of thought between the instruction and the target image, if any.

    Returns:
        The document, and the bytes of its images by tar member name.
    """
    last = len(pictures) - 1
    shown = [picture_segment(sample_id, n, picture, loss=n == last) for n, picture in enumerate(pictures)]
    segments: list[Segment] = [*shown[:-1], TextSegment(text=instruction, loss=False)]
    segments += [TextSegment(text=reasoning)] if reasoning else []
    document = Document(
        sample_id=sample_id, family=family, segments=(*segments, shown[-1]), metadata=metadata
    )
    return document, {segment.member: image for segment, image in zip(shown, images, strict=True)}
