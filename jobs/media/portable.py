"""Image files for other programs: in a format that all of them open, and without private metadata."""

from __future__ import annotations

import io
import re
import sys

from PIL import ExifTags, Image

from nextscale.jobs.media.containers import take_apart
from nextscale.jobs.media.images import (
    _orientation,
    _profile,
    _read_header,
    _to_rgb,
    decode_rgba,
    picture_format,
)

_COMMON = ("jpg", "png", "webp", "gif", "bmp", "tif")
_LOSSLESS = ("png", "gif", "bmp", "tif")
_LARGEST_JPEG = 65_500

_MARKER = re.compile(rb"\xff[^\x00\xd0-\xd7\xff]")
_PROFILE_PART = 65_519
"""Bytes of an ICC profile that fit into a segment of a JPEG."""


def portable(data: bytes, private: bool = False, suffix: str | None = None) -> tuple[str, bytes]:
    """The extension and bytes of a file that shows the same. It is only encoded again if it must be.

    Args:
        data: a file that `decode` accepts.
        private: leave out all metadata but orientation and colours: EXIF, XMP, IPTC, comments, more images.
        suffix: `jpg` or `png`; None for any common format.
    """
    own = picture_format(data)
    if own in _COMMON and suffix in (None, own):
        if not private and _opens(data):
            return own, data
        if bare := _without_metadata(data, own):
            return own, bare
    image = decode_rgba(data, sys.maxsize)
    if suffix == "jpg":
        image.thumbnail((_LARGEST_JPEG, _LARGEST_JPEG))
        return encoded(_to_rgb(image).convert("RGBA"), suffix)
    return encoded(image, suffix or own)


def encoded(image: Image.Image, suffix: str) -> tuple[str, bytes]:
    """An RGBA image as PNG if it was lossless or is transparent, else as JPEG; without metadata."""
    is_opaque = image.getchannel("A").getextrema()[0] == 255
    image, buffer = image.convert("RGB") if is_opaque else image, io.BytesIO()
    if is_opaque and suffix not in _LOSSLESS and max(image.size) <= _LARGEST_JPEG:
        image.save(buffer, "JPEG", quality=95, subsampling=0)
        return "jpg", buffer.getvalue()
    image.save(buffer, "PNG")
    return "png", buffer.getvalue()


def _opens(data: bytes) -> bool:
    """Whether Pillow alone can use a file; `decode` survives damaged metadata."""
    if take_apart(data).pixels == data:
        return True
    try:
        image = Image.open(io.BytesIO(data))
        if image.format != "JPEG":  # whose metadata all comes before its pixels
            image.load()
        image.getexif().tobytes()  # as turning it upright does
    except Exception:
        return False
    return True


def _without_metadata(data: bytes, suffix: str) -> bytes | None:
    """The same pixels without encoding them again, if the format allows it."""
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
    start = 4 + int.from_bytes(pixels[4:6], "big") if pixels[2:4] == b"\xff\xe0" else 2  # JFIF comes first
    return pixels[:start] + added + pixels[start : _jpeg_end(pixels)]


def _jpeg_end(data: bytes) -> int:
    """Phones append more images and videos, each with its own position."""
    at = 2
    while found := _MARKER.search(data, at):
        if found[0] == b"\xff\xd9":
            return found.end()
        at = found.end() + int.from_bytes(data[found.end() : found.end() + 2], "big")
    return len(data)
