"""Decode the images of a dataset to RGB, in full or reduced. `model/images/decoding.py` has the decoder."""

from __future__ import annotations

import numpy as np
from PIL import Image

from nextscale.model.images.decoding import (
    MAX_PIXELS,
    blame_image,
    convert_to_srgb,
    decode_upright,
    read_header,
)
from nextscale.model.images.decoding import DecodeError as DecodeError
from nextscale.model.images.resizing import BACKGROUND_TOLERANCE
from nextscale.model.images.resizing import fit as fit
from nextscale.model.scales import ScaleSchedule

MAX_ENLARGEMENT = 2.0
"""The largest factor by which a training image may be upscaled. More would teach the model to blur."""


_FULL_SIZE = "nextscale.full_size"


def decode(data: bytes, max_pixels: int = MAX_PIXELS) -> Image.Image:
    """Decode image bytes to an upright sRGB image without an alpha channel.

    Transparent areas become white. They become black instead if the rest of the image is white.

    Raises:
        DecodeError: with reason `empty_file`, `not_an_image`, `unsupported_format`, `too_many_pixels`,
            `animated`, `truncated`, `corrupt` or `unsupported_mode`.
    """
    with blame_image(data):
        return _to_rgb(decode_upright(data, max_pixels)[0])


def decode_reduced(data: bytes, side: int, max_pixels: int = MAX_PIXELS) -> tuple[Image.Image, int, int]:
    """Decode an image like `decode`, but at a reduced resolution if it is a JPEG. Every byte is still read.

    A JPEG is decoded at the smallest scale that its encoding offers whose longer side has at least `side`
    pixels. The shorter side keeps at least a quarter of that, because the last row and column of a reduced
    scale can lie outside the image.

    Returns:
        The decoded image, and the width and height of the image at full resolution.
    """
    with blame_image(data):
        picture, width, height = decode_upright(data, max_pixels, side)
        return _to_rgb(picture), width, height


def decode_covering(data: bytes, side: int | None, max_pixels: int = MAX_PIXELS) -> Image.Image:
    """Decode an image like `decode`, but reduce a large JPEG as far as both sides keep `side` pixels.

    If `side` is None, nothing is reduced. `get_full_size` returns the size before the reduction.
    """
    with blame_image(data):
        opened, width, height = decode_upright(data, max_pixels, covered=side)
        image = _to_rgb(opened)
    image.info[_FULL_SIZE] = width, height
    return image


def get_full_size(image: Image.Image) -> tuple[int, int]:
    """Return the full width and height of a result of `decode_covering`, or the size of any other image."""
    size: tuple[int, int] = image.info.get(_FULL_SIZE, image.size)
    return size


def choose_decoded_side(schedule: ScaleSchedule) -> int:
    """Return the `side` of `decode_covering` for a schedule. It leaves the last halving to Lanczos."""
    short, long = sorted((schedule.width, schedule.height))
    return max(2 * short, long)


def picture_format(data: bytes) -> str:
    """Return the file name extension for an image's bytes, such as `jpg`. Errors are as in `decode`."""
    with blame_image(data):
        name = (read_header(data).format or "").lower()
    return {"jpeg": "jpg", "tiff": "tif", "heif": "heic"}.get(name, name)


def shorter_side(data: bytes) -> int:
    """Return an image's shorter side in pixels, reading only its header. Errors are as in `decode`."""
    with blame_image(data):
        return min(read_header(data).size)


def require_size(image: Image.Image, width: int, height: int) -> None:
    """Check that an image is large enough to be a training target of `width` x `height` pixels.

    Raises:
        DecodeError: `fit` would upscale the image by more than `MAX_ENLARGEMENT`.
    """
    times = max(width / image.width, height / image.height)
    if times > MAX_ENLARGEMENT:
        what = f"{image.width}x{image.height}, {times:.1f} times smaller than {width}x{height}"
        raise DecodeError("too_small", what)


def _to_rgb(picture: Image.Image) -> Image.Image:
    picture = convert_to_srgb(picture)
    if picture.mode in ("LA", "RGBA"):
        layer = picture.convert("RGBA")
        picture = _composite_over(layer, "white")
        # A white logo would vanish on a white background.
        if np.asarray(picture).min() >= 255 - BACKGROUND_TOLERANCE and layer.getchannel("A").getbbox():
            picture = _composite_over(layer, "black")
    return picture if picture.mode == "RGB" else picture.convert("RGB")


def _composite_over(layer: Image.Image, colour: str) -> Image.Image:
    return Image.alpha_composite(Image.new("RGBA", layer.size, colour), layer)
