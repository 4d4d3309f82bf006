"""Convert image files to formats that other programs can open, without their private metadata."""

from __future__ import annotations

import io
import sys

from PIL import Image

from nextscale.jobs.common.media.credits import read_credits
from nextscale.jobs.common.media.images import _to_rgb, picture_format
from nextscale.jobs.common.media.stripping import strip_metadata
from nextscale.model.images.decoding import decode_rgba

_LOSSLESS = ("png", "gif", "bmp", "tif")
_ALWAYS_CONVERTED = ("heic", "avif")
_LARGEST_JPEG = 65_500


def make_portable(data: bytes, suffix: str | None = None, *, keep_credits: bool = True) -> tuple[str, bytes]:
    """Prepare an image file for publication, and return its extension and its bytes.

    The file loses all metadata except its orientation, its colour profile and its credits. Its pixels are
    only encoded again, upright and in sRGB, in these cases:

    - The file is a HEIC or an AVIF, which many programs cannot open.
    - `suffix` requires another format.
    - The metadata cannot be separated from the pixels. The file then becomes a PNG, which loses no detail.

    Args:
        data: the bytes of a file that `decode` accepts.
        suffix: the required format, `jpg` or `png`. None allows any common format.
        keep_credits: whether the artist and the copyright notice stay.
    """
    own = picture_format(data).replace("mpo", "jpg")  # An MPO is a JPEG with further images after the first.
    credits_ = read_credits(data) if keep_credits else {}
    bare = strip_metadata(data, own, credits_) if suffix in (None, own) else None
    if bare and _opens_in_pillow(bare):
        return own, bare
    image = decode_rgba(data, sys.maxsize)
    if suffix == "jpg":
        image.thumbnail((_LARGEST_JPEG, _LARGEST_JPEG))
        image = _to_rgb(image).convert("RGBA")
    suffix, encoded = encode_png_or_jpeg(image, suffix or ("jpg" if own in _ALWAYS_CONVERTED else "png"))
    return suffix, (credits_ and strip_metadata(encoded, suffix, credits_)) or encoded


def encode_png_or_jpeg(image: Image.Image, suffix: str) -> tuple[str, bytes]:
    """Encode an RGBA image as PNG or JPEG without metadata, and return the extension and the bytes.

    PNG is used if `suffix` names a lossless format, or if the image is transparent or too large for JPEG.
    """
    is_opaque = image.getchannel("A").getextrema()[0] == 255
    image, buffer = image.convert("RGB") if is_opaque else image, io.BytesIO()
    if is_opaque and suffix not in _LOSSLESS and max(image.size) <= _LARGEST_JPEG:
        image.save(buffer, "JPEG", quality=95, subsampling=0)
        return "jpg", buffer.getvalue()
    image.save(buffer, "PNG")
    return "png", buffer.getvalue()


def _opens_in_pillow(data: bytes) -> bool:
    """Return whether plain Pillow can open an image file. Unlike `decode`, it refuses a huge profile."""
    try:
        Image.open(io.BytesIO(data))
    except Exception:
        return False
    return True
