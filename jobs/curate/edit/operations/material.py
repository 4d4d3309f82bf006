"""Read the inputs of synthetic edits, which are the images in one tar of curated documents.

There are three kinds of image. A *scene* is from the synthetic shapes dataset, and rendering it again gives
the same bytes. A *cutout* is an object on a transparent background. Any other image is a *picture*.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any, Literal

from PIL import Image

from nextscale.infra.outputs.document import Document, ImageSegment, TextSegment
from nextscale.infra.outputs.splits import SPLIT
from nextscale.jobs.common.formats.curated_tars import iter_unit
from nextscale.jobs.common.media.images import DecodeError, decode, picture_format
from nextscale.jobs.curate.edit.operations.names import Name, name_of
from nextscale.jobs.curate.oracle import oracle
from nextscale.model.images.decoding import decode_rgba

Kind = Literal["scene", "cutout", "picture"]

_OPAQUE = 127
_LEAST_OBJECT, _MOST_OBJECT = 0.02, 0.95
"""The lowest and the highest fraction of opaque pixels at which an image counts as a cut-out object."""


@dataclass(frozen=True)
class Material:
    """A curated image that synthetic edits can be made from, with its kind and its object's name."""

    source: str
    sample_id: int
    data: bytes
    kind: Kind
    name: Name | None
    """The name that the caption gives to the object in the image, or None if no name was found."""
    side: int
    """The image's width in pixels."""
    is_whole: bool
    """Whether the image is fully opaque, so that it can serve as a background."""
    scene: Any = None
    """The description from which a synthetic shapes image was rendered, or None for any other image.

    Curation does not inspect it, and only passes it to the oracle that edits such images exactly.
    """
    split: str | None = None
    """The `split` of the image's document; see `infra.outputs.splits`."""

    def picture(self, max_pixels: int) -> Image.Image:
        """Decode the image as RGB, with white behind any transparency. Raises DecodeError."""
        return decode(self.data, max_pixels)

    def layer(self, max_pixels: int) -> Image.Image:
        """Decode the cut-out object as RGBA, cropped to its bounding box. Raises DecodeError."""
        layer = decode_rgba(self.data, max_pixels)
        return layer.crop(_mask(layer).getbbox())


def read_materials(folder: str, tar_path: str, max_pixels: int) -> list[Material]:
    """Read the images of a tar in order, and classify each as a scene, a cut-out or an ordinary image.

    All encoded bytes are held in memory, but only one image is decoded at a time.
    """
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
        split=document.metadata.get(SPLIT),
    )


def _opaque_share(data: bytes, max_pixels: int) -> float:
    """Return the fraction of an image's pixels that are opaque, or 0 if the image cannot be decoded."""
    try:
        if picture_format(data) == "jpg":
            return 1.0
        layer = decode_rgba(data, max_pixels)
    except DecodeError:
        return 0.0  # The error is reported when the image is edited.
    return _mask(layer).histogram()[255] / (layer.width * layer.height)


def _mask(layer: Image.Image) -> Image.Image:
    return layer.getchannel("A").point(lambda value: 255 if value > _OPAQUE else 0)
