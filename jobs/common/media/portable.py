"""Convert image files to formats that other programs can open, optionally without private metadata."""

from __future__ import annotations

import io
import re
import sys

from PIL import ExifTags, Image

from nextscale.jobs.common.media.containers import take_apart
from nextscale.jobs.common.media.images import (
    _orientation,
    _profile,
    _read_header,
    _to_rgb,
    decode_rgba,
    picture_format,
)
from nextscale.jobs.common.media.leftovers import has_leftovers

_COMMON = ("jpg", "png", "webp", "gif", "bmp", "tif")
_LOSSLESS = ("png", "gif", "bmp", "tif")
_LARGEST_JPEG = 65_500

_MARKER = re.compile(rb"\xff[^\x00\xd0-\xd7\xff]")
_PROFILE_PART = 65_519
"""The number of bytes of an ICC profile that fit into one JPEG segment."""


def make_portable(data: bytes, private: bool = False, suffix: str | None = None) -> tuple[str, bytes]:
    """Convert an image file to a widely supported format, and return the extension and the bytes.

    The pixels are only re-encoded if that cannot be avoided.

    Args:
        data: the bytes of a file that `decode` accepts.
        private: whether to remove all metadata except the orientation and the colour profile. This removes
            EXIF, XMP, IPTC, comments and embedded extra images. The cleaned file is read back, and the pixels
            are re-encoded if anything else is left in it.
        suffix: the required format, `jpg` or `png`. None allows any common format.
    """
    own = picture_format(data)
    if own in _COMMON and suffix in (None, own):
        if not private and _opens_in_pillow(data):
            return own, data
        bare = _without_metadata(data, own)
        if bare and not (private and has_leftovers(bare)):
            return own, bare
    image = decode_rgba(data, sys.maxsize)
    if suffix == "jpg":
        image.thumbnail((_LARGEST_JPEG, _LARGEST_JPEG))
        return encode_png_or_jpeg(_to_rgb(image).convert("RGBA"), suffix)
    return encode_png_or_jpeg(image, suffix or own)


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
    """Return whether plain Pillow can open an image file. Unlike `decode`, it fails on damaged metadata."""
    if take_apart(data).pixels == data:
        return True
    try:
        image = Image.open(io.BytesIO(data))
        if image.format != "JPEG":  # In a JPEG, all metadata comes before the pixels.
            image.load()
        image.getexif().tobytes()  # Pillow does this when it turns an image upright.
    except Exception:
        return False
    return True


def _without_metadata(data: bytes, suffix: str) -> bytes | None:
    """Remove an image file's metadata without re-encoding its pixels. Return None if that is impossible.

    A JPEG keeps its orientation and its colour profile.
    """
    header, pixels = _read_header(data), take_apart(data).pixels
    orientation, profile = _orientation(header), _profile(header)
    if suffix != "jpg":
        return pixels if suffix in ("png", "webp") and orientation == 1 and not profile else None
    (exif := Image.Exif())[ExifTags.Base.Orientation] = orientation
    parts = [profile[start : start + _PROFILE_PART] for start in range(0, len(profile), _PROFILE_PART)]
    segments = [(b"\xff\xe1", exif.tobytes())] * (orientation != 1) + [
        (b"\xff\xe2", b"ICC_PROFILE\0" + bytes([number, len(parts)]) + part)
        for number, part in enumerate(parts, 1)
    ]
    added = b"".join(marker + (len(one) + 2).to_bytes(2, "big") + one for marker, one in segments)
    # The JFIF segment must stay first.
    start = 4 + int.from_bytes(pixels[4:6], "big") if pixels[2:4] == b"\xff\xe0" else 2
    return pixels[:start] + added + pixels[start : _jpeg_end(pixels)]


def _jpeg_end(data: bytes) -> int:
    """Return the offset at which the first image in a JPEG file ends.

    Phones append further images and videos, each of which can hold its own GPS position.
    """
    at = 2
    while found := _MARKER.search(data, at):
        if found[0] == b"\xff\xd9":
            return found.end()
        at = found.end() + int.from_bytes(data[found.end() : found.end() + 2], "big")
    return len(data)
