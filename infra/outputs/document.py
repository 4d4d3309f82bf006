"""Define `Document`, the training sample that all stages from curation to training exchange.

A document is an ordered list of text and image segments. This file also defines the id of a sample.
"""

from __future__ import annotations

import hashlib
from typing import Annotated, Any, Literal

from pydantic import BaseModel, ConfigDict, Field

from nextscale.infra.families import BASE_FAMILY, SPECS
from nextscale.infra.families import Family as Family
from nextscale.infra.outputs.text_segment import TextSegment as TextSegment

REDACTED = "redacted_addresses"
"""The key in a document's and in a manifest's metadata that counts the redacted e-mail addresses."""


class ImageSegment(BaseModel):
    """An image in a document, given as the name of the tar member that holds its original bytes.

    `width` and `height` are in pixels as displayed, after EXIF rotation. `loss` says whether the training
    loss is computed on the image.
    """

    model_config = ConfigDict(frozen=True, extra="forbid")
    kind: Literal["image"] = "image"
    member: str
    width: int
    height: int
    sha256: str
    loss: bool = True


Segment = Annotated[TextSegment | ImageSegment, Field(discriminator="kind")]


SYSTEM_PROMPT = "system_prompt"
"""The metadata key that marks a visual dialogue whose first segment is a system prompt."""


class Document(BaseModel):
    """A curated training sample: a sequence of text and image segments that later stages consume."""

    model_config = ConfigDict(frozen=True, extra="forbid")
    sample_id: int
    family: Family
    segments: tuple[Segment, ...]
    metadata: dict[str, Any] = {}

    @property
    def has_system_prompt(self) -> bool:
        """Whether the first segment is the system prompt of a dialogue.

        The turns of a text dialogue alternate, so two leading texts that are no answers show it. A question
        with images may have several texts, so such a dialogue says so in its metadata.
        """
        if SPECS[self.family].images == 0:
            return [one.is_answer for one in self.segments[:2] if one.kind == "text"] == [False, False]
        return SYSTEM_PROMPT in self.metadata

    @property
    def origins(self) -> tuple[int, ...]:
        """The 64-bit hashes of the content that this document was made from.

        Two documents that share content have at least one hash in common. The hashes identify the curated
        images that the document was derived from, or else the group of its edit or clip, or else the record
        that it was cut from, or else its own images. The last hash identifies the content that the
        document teaches the model to produce.
        """
        if parents := self.metadata.get("parents"):
            return tuple(map(parse_id, parents))
        if SPECS[self.family].is_held_out_by_group and (group := self.metadata.get("group")):
            return (sample_id(self.family, [group.encode()]),)
        name = self.metadata.get("source", "")
        if whole := name.rpartition("#t=")[0] or name.rpartition("#piece=")[0]:
            return (sample_id(self.family, [whole.encode()]),)
        pictures = [segment.sha256 for segment in self.segments if isinstance(segment, ImageSegment)]
        # Other documents refer to a t2i image by its sample id in their `parents`, so use that id here.
        if self.family == BASE_FAMILY or not pictures:
            return (self.sample_id,)
        return tuple(int(sha256[:16], 16) for sha256 in pictures)


def sample_id(family: Family, parts: list[bytes]) -> int:
    """Compute the 64-bit id of a sample by hashing its family and content.

    Args:
        family: the data family. It is hashed too, because several families may use the same image.
        parts: the sample's content in order, as encoded texts and original image bytes.

    Returns:
        An unsigned 64-bit integer, which is the same on every machine and in every run.
    """
    digest = hashlib.blake2b(family.encode(), digest_size=8)
    for part in parts:
        digest.update(len(part).to_bytes(8, "little"))
        digest.update(part)
    return int.from_bytes(digest.digest(), "little")


def format_id(value: int) -> str:
    """Format a sample id as the 16 hex digits that users see and type."""
    return f"{value:016x}"


def parse_id(text: str) -> int:
    """Parse a sample id from the 16 hex digits that `format_id` writes.

    Raises:
        ValueError: the text is not 16 hex digits.
    """
    if len(text) != 16:
        raise ValueError(f"a sample id has 16 hex digits, got {text!r}")
    return int(text, 16)
