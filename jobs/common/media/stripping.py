"""Rewrite an image file without its private metadata, and without encoding its pixels again.

A new file is built from the parts that a decoder needs, so unknown metadata is dropped too. The orientation,
the colour profile and the credits are then added. Whatever follows the first image is dropped: phones append
further images and videos, each of which can hold its own GPS position.
"""

from __future__ import annotations

import re
import struct
import zlib
from collections.abc import Callable, Mapping
from itertools import accumulate
from typing import NamedTuple

from PIL import ExifTags

from nextscale.jobs.common.media.leftovers import JPEG_CODING, has_leftovers
from nextscale.jobs.common.media.tiff_tags import (
    HEADER_BYTES,
    LONG,
    SHORT,
    Tag,
    get_byte_order,
    read_tags,
    write_tiff,
)
from nextscale.model.images.containers import PNG_MAGIC, iter_png_chunks, take_apart
from nextscale.model.images.decoding import _orientation, _profile, read_header

_JPEG_MARKER = re.compile(rb"\xff[^\x00\x01\xd0-\xd8\xff]")
"""The pattern for a JPEG marker that starts a segment or ends the image."""
_PROFILE_PART = 65_519
"""The number of bytes of an ICC profile that fit into one JPEG segment."""

_PNG_COLOUR = {b"cICP": 4, b"sRGB": 1, b"cHRM": 32, b"gAMA": 4}
"""The length of each PNG chunk that defines the colour space without an ICC profile."""
_PNG_HEADER_BYTES = len(PNG_MAGIC) + 25

_WEBP_PROFILE, _WEBP_ALPHA, _WEBP_EXIF = 0x20, 0x10, 0x08
"""The flags of a WebP's extended header."""

_TIFF_KEPT = frozenset(
    (
        *(256, 257, 258, 262, 266, 274, 277, 284, 338, 339, 340, 341),  # size, orientation and samples
        *(273, 278, 279, 322, 323, 324, 325),  # strips and tiles
        *(259, 292, 293, 317, 347),  # compression
        *(301, 318, 319, 320, 332, 529, 530, 531, 532, 34675),  # colour
        *(282, 283, 296),  # resolution
    )
)
_TIFF_COMPRESSION, _TIFF_OLD_JPEG, _TIFF_JPEG = 259, 6, 7
_TIFF_STRIPS, _TIFF_TILES = (273, 279), (324, 325)
"""The numbers of the tags with the offsets and the lengths of a TIFF's blocks of pixels."""

_GIF_KEPT = (b"\x21\xf9\x04", b"\x21\xff\x0bICCRGBG1012")
"""The first bytes of the GIF extensions that hold the transparency and the colour profile."""


class _Kept(NamedTuple):
    """The metadata that a stripped file keeps, and the image's size as it is stored."""

    orientation: int
    profile: bytes
    credits: Mapping[int, Tag]
    size: tuple[int, int]

    def build_exif(self) -> bytes:
        """Build an EXIF block with the orientation and the credits, or no bytes if there are neither."""
        tags = dict(self.credits)
        if self.orientation != 1:
            tags[ExifTags.Base.Orientation] = Tag(SHORT, int(self.orientation).to_bytes(2, "big"))
        return write_tiff(tags, "big") if tags else b""


def strip_metadata(data: bytes, suffix: str, credits_: Mapping[int, Tag]) -> bytes | None:
    """Return an image file with only its pixels, its orientation, its colour profile and the given credits.

    Args:
        data: the bytes of a file that `decode` accepts.
        suffix: the file's format, as `picture_format` names it.
        credits_: the EXIF tags to add. GIF and BMP files have no place for them.

    Returns:
        The new file, or None if the format or this file's layout is not understood well enough to be sure
        that nothing else is left.
    """
    if (strip := _STRIPPERS.get(suffix)) is None:
        return None
    header = read_header(data)
    if suffix == "png":  # Without this key, Pillow decodes the image to search for EXIF behind the pixels.
        header.info.setdefault("exif", b"")
    try:
        return strip(data, _Kept(_orientation(header), _profile(header), credits_, header.size))
    except LookupError, OverflowError, struct.error:
        return None


def _build_segment(marker: int, content: bytes) -> bytes:
    return bytes([0xFF, marker]) + (len(content) + 2).to_bytes(2, "big") + content


def _copy_jpeg_pixels(data: bytes) -> bytes | None:
    """Copy the segments and scans that a JPEG's first image needs. Return None if the image has no end."""
    parts, at = [data[:2]], 2
    while found := _JPEG_MARKER.search(data, at):
        marker, start = found[0][1], found.end()
        if marker == 0xD9:
            return b"".join([*parts, found[0]])
        at = start + int.from_bytes(data[start : start + 2], "big")
        content = data[start + 2 : at]
        if marker == 0xDA:  # The coded pixels follow the scan's header, up to the next marker.
            at = end.start() if (end := _JPEG_MARKER.search(data, at)) else len(data)
        if marker in JPEG_CODING:
            parts.append(data[found.start() : at])
        # The JFIF and Adobe segments define the colour encoding. A JFIF segment may end with a thumbnail.
        elif marker == 0xE0 and content.startswith(b"JFIF\0") and len(content) >= 14:
            parts.append(_build_segment(marker, content[:12] + b"\0\0"))
        elif marker == 0xEE and content.startswith(b"Adobe") and len(content) >= 12:
            parts.append(_build_segment(marker, content[:12]))
    return None


def _strip_jpeg(data: bytes, kept: _Kept) -> bytes | None:
    if (pixels := _copy_jpeg_pixels(data)) is None or has_leftovers(pixels):
        return None
    parts = [kept.profile[at : at + _PROFILE_PART] for at in range(0, len(kept.profile), _PROFILE_PART)]
    if len(parts) > 255:
        return None
    segments = [_build_segment(0xE1, b"Exif\0\0" + exif)] if (exif := kept.build_exif()) else []
    for number, part in enumerate(parts, 1):
        segments.append(_build_segment(0xE2, b"ICC_PROFILE\0" + bytes([number, len(parts)]) + part))
    start = 20 if pixels[2:4] == b"\xff\xe0" else 2  # The JFIF segment must stay first.
    return b"".join([pixels[:start], *segments, pixels[start:]])


def _strip_png(data: bytes, kept: _Kept) -> bytes | None:
    if has_leftovers(pixels := take_apart(data).pixels):
        return None
    own = dict(iter_png_chunks(data))
    added = {name: own[name] for name, size in _PNG_COLOUR.items() if len(own.get(name, b"")) == size}
    if kept.profile and (b"iCCP" in own or not added):
        added[b"iCCP"] = b"ICC profile\0\0" + zlib.compress(kept.profile)
    if exif := kept.build_exif():
        added[b"eXIf"] = exif
    chunks = (
        struct.pack(">I", len(content)) + name + content + struct.pack(">I", zlib.crc32(name + content))
        for name, content in added.items()
    )
    return b"".join([pixels[:_PNG_HEADER_BYTES], *chunks, pixels[_PNG_HEADER_BYTES:]])


def _build_riff_chunk(name: bytes, content: bytes) -> bytes:
    """Build a chunk of a WebP file, or no bytes if there is no content."""
    return name + struct.pack("<I", len(content)) + content + bytes(len(content) % 2) if content else b""


def _strip_webp(data: bytes, kept: _Kept) -> bytes | None:
    # The header declares the length of the file, and `take_apart` would read on into a trailer.
    pixels = take_apart(data[: 8 + int.from_bytes(data[4:8], "little")]).pixels
    if has_leftovers(pixels):
        return None
    if not (exif := kept.build_exif()) and not kept.profile:
        return pixels
    is_extended = pixels[12:16] == b"VP8X"
    # A lossless image without the extended header has its alpha flag at the same bit of another byte.
    flags = pixels[20] if is_extended else pixels[24] & _WEBP_ALPHA if pixels[12:16] == b"VP8L" else 0
    flags |= _WEBP_PROFILE * bool(kept.profile) | _WEBP_EXIF * bool(exif)
    header = struct.pack("<I", flags) + b"".join((side - 1).to_bytes(3, "little") for side in kept.size)
    chunks = (
        _build_riff_chunk(b"VP8X", header),
        _build_riff_chunk(b"ICCP", kept.profile),
        pixels[30 if is_extended else 12 :],
        _build_riff_chunk(b"EXIF", exif),
    )
    return _build_riff_chunk(b"RIFF", b"".join([b"WEBP", *chunks]))


def _strip_tiff(data: bytes, kept: _Kept) -> bytes | None:
    """Copy the pixels of a TIFF's first page, and the tags that describe them, to a new file."""
    tags, order = read_tags(data, _TIFF_KEPT), get_byte_order(data)
    offsets, lengths = _TIFF_TILES if _TIFF_TILES[0] in tags else _TIFF_STRIPS
    starts, sizes = tags[offsets].to_integers(order), tags[lengths].to_integers(order)
    compression = tags[_TIFF_COMPRESSION].to_integers(order)[0] if _TIFF_COMPRESSION in tags else 1
    if compression == _TIFF_OLD_JPEG or len(starts) != len(sizes) or not 0 < sum(sizes) <= len(data):
        return None
    blocks = [data[start : start + size] for start, size in zip(starts, sizes, strict=True)]
    if compression == _TIFF_JPEG:  # Each block is a JPEG file, which can have metadata of its own.
        blocks = [_copy_jpeg_pixels(block) or b"" for block in blocks]
    if not all(blocks):
        return None
    sizes = list(map(len, blocks))
    for name, numbers in ((offsets, list(accumulate(sizes[:-1], initial=HEADER_BYTES))), (lengths, sizes)):
        tags[name] = Tag(LONG, b"".join(number.to_bytes(4, order) for number in numbers))
    return write_tiff({**tags, **kept.credits}, order, b"".join(blocks))


def _strip_gif(data: bytes, _kept: _Kept) -> bytes:
    def count_palette_bytes(flags: int) -> int:
        return 6 << (flags & 7) if flags & 0x80 else 0

    at = 13 + count_palette_bytes(data[10])
    parts = [data[:at]]
    while True:
        start, is_image = at, data[at] == 0x2C
        if not is_image and data[at] != 0x21:  # Decoders skip stray bytes.
            at += 1
            continue
        at += 11 + count_palette_bytes(data[at + 9]) if is_image else 2
        while size := data[at]:
            at += 1 + size
        at += 1
        if is_image:
            return b"".join([*parts, data[start:at], b";"])
        if data.startswith(_GIF_KEPT, start):
            parts.append(data[start:at])


def _strip_bmp(data: bytes, _kept: _Kept) -> bytes | None:
    """Cut an uncompressed BMP off after its pixels, or after the colour profile that follows them."""
    start, header, width, height, _, bits, compression = struct.unpack_from("<IIiiHHI", data, 10)
    tables = 4 << bits if bits <= 8 else 16  # the most that a palette or the bit masks can take
    if header < 40 or compression not in (0, 3) or start > 14 + header + tables:
        return None
    end = start + (width * bits + 31) // 32 * 4 * abs(height)
    if header >= 124 and data[70:74] in (b"DEBM", b"KNIL"):  # The profile is embedded, or named by its path.
        profile_start, profile_size = struct.unpack_from("<II", data, 126)
        if data[70:74] == b"KNIL" or 14 + profile_start != end:
            return None
        end += profile_size
    return b"BM" + struct.pack("<I", min(end, len(data))) + data[6:end]


_STRIPPERS: dict[str, Callable[[bytes, _Kept], bytes | None]] = {
    "jpg": _strip_jpeg,
    "png": _strip_png,
    "webp": _strip_webp,
    "tif": _strip_tiff,
    "gif": _strip_gif,
    "bmp": _strip_bmp,
}
