"""The inputs of synthetic edits: the pictures of one tar of curated documents.

A picture is a *scene* if drawing its place in the embedded world again gives the same bytes, a *cutout* if
transparency leaves only part of it, and a *picture* otherwise.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, Literal

from PIL import Image

from nextscale.infra.document import Document, ImageSegment, TextSegment
from nextscale.jobs.curate.edit.operations.names import Name, name_of
from nextscale.jobs.curate.oracle import oracle
from nextscale.jobs.formats.curated_tars import iter_unit
from nextscale.jobs.media.images import DecodeError, decode, decode_rgba, picture_format

Kind = Literal["scene", "cutout", "picture"]

_OPAQUE = 127
_LEAST_OBJECT, _MOST_OBJECT = 0.02, 0.95
"""Lowest and highest share of opaque pixels in a cut-out object."""


@dataclass(frozen=True)
class Material:
    """One curated picture."""

    source: str
    sample_id: int
    data: bytes
    kind: Kind
    name: Name | None
    """What the caption calls the object in the picture."""
    side: int
    """Width in pixels."""
    is_whole: bool
    """Whether nothing in it is transparent, so that it can serve as a background."""
    scene: Any = None
    """The oracle's own object."""

    def picture(self, max_pixels: int) -> Image.Image:
        """The picture on white. Raises DecodeError."""
        return decode(self.data, max_pixels)

    def layer(self, max_pixels: int) -> Image.Image:
        """The cut-out object as RGBA, cropped to its own box. Raises DecodeError."""
        layer = decode_rgba(self.data, max_pixels)
        return layer.crop(_mask(layer).getbbox())


def read_materials(folder: str, tar_path: str, max_pixels: int) -> list[Material]:
    """The pictures of a tar, in order. All their bytes are in memory, but only one is decoded at a time."""
    return [_material(document, media, max_pixels) for document, media in iter_unit(folder, tar_path)]


def _material(document: Document, media: dict[str, bytes], max_pixels: int) -> Material:
    segment = next(s for s in document.segments if isinstance(s, ImageSegment))
    caption = next((s.text for s in document.segments if isinstance(s, TextSegment)), "")
    data = media[segment.member]
    source = str(document.metadata["source"])
    scene = oracle().scene(source, segment.width, data)
    share = 1.0 if scene else _opaque_share(data, max_pixels)
    is_object = _LEAST_OBJECT <= share <= _MOST_OBJECT
    return Material(
        source=source,
        sample_id=document.sample_id,
        data=data,
        kind="scene" if scene else "cutout" if is_object else "picture",
        name=name_of(caption),
        side=segment.width,
        is_whole=share == 1,
        scene=scene,
    )


def _opaque_share(data: bytes, max_pixels: int) -> float:
    """Share of opaque pixels; 0 if the picture cannot be read."""
    try:
        if picture_format(data) == "jpg":
            return 1.0
        layer = decode_rgba(data, max_pixels)
    except DecodeError:
        return 0.0  # the error is reported when the picture is edited
    return _mask(layer).histogram()[255] / (layer.width * layer.height)


def _mask(layer: Image.Image) -> Image.Image:
    return layer.getchannel("A").point(lambda value: 255 if value > _OPAQUE else 0)
