"""One document type from curation to training: an ordered list of text and image segments."""

from __future__ import annotations

import hashlib
from typing import Annotated, Any, Literal

from pydantic import BaseModel, ConfigDict, Field

from nextscale.infra.families import Family as Family


class TextSegment(BaseModel):
    """Text in a document. `loss` says whether training supervises it."""

    model_config = ConfigDict(frozen=True, extra="forbid")
    kind: Literal["text"] = "text"
    text: str
    loss: bool = True


class ImageSegment(BaseModel):
    """A picture in a document: the tar member that holds its original bytes.

    `width` and `height` are in pixels as displayed, after EXIF rotation.
    """

    model_config = ConfigDict(frozen=True, extra="forbid")
    kind: Literal["image"] = "image"
    member: str
    width: int
    height: int
    sha256: str
    loss: bool = True


Segment = Annotated[TextSegment | ImageSegment, Field(discriminator="kind")]


class Document(BaseModel):
    """What curation publishes and every later stage consumes."""

    model_config = ConfigDict(frozen=True, extra="forbid")
    sample_id: int
    family: Family
    segments: tuple[Segment, ...]
    metadata: dict[str, Any] = {}

    @property
    def origins(self) -> tuple[int, ...]:
        """64-bit hashes of what the document was made from; those that share content have one in common.

        They are of the curated pictures it was made from, of the video of a clip, or of its own pictures;
        the last one is of what it teaches.
        """
        if parents := self.metadata.get("parents"):
            return tuple(map(parse_id, parents))
        if video := self.metadata.get("source", "").rpartition("#t=")[0]:
            return (sample_id(self.family, [video.encode()]),)
        pictures = [segment.sha256 for segment in self.segments if isinstance(segment, ImageSegment)]
        if self.family == "t2i" or not pictures:  # `parents` of others name a t2i picture by its id
            return (self.sample_id,)
        return tuple(int(sha256[:16], 16) for sha256 in pictures)


def sample_id(family: Family, parts: list[bytes]) -> int:
    """64-bit id of a sample: a hash of its content, never a counter.

    Args:
        family: the data family; one picture may be used in several.
        parts: the content in order: encoded text, original picture bytes.

    Returns:
        An unsigned 64-bit integer, the same on every machine and in every run.
    """
    digest = hashlib.blake2b(family.encode(), digest_size=8)
    for part in parts:
        digest.update(len(part).to_bytes(8, "little"))
        digest.update(part)
    return int.from_bytes(digest.digest(), "little")


def format_id(value: int) -> str:
    """A sample id as users see and type it: 16 hex digits."""
    return f"{value:016x}"


def parse_id(text: str) -> int:
    """The inverse of `format_id`.

    Raises:
        ValueError: not 16 hex digits.
    """
    if len(text) != 16:
        raise ValueError(f"a sample id has 16 hex digits, got {text!r}")
    return int(text, 16)
