"""Read back an image file whose metadata was removed, and check that nothing but the image is left.

Decoders and `containers.py` tolerate damaged files, so they can pass over bytes that hold private data. The
parsers here are strict instead: every byte must belong to a part that a decoder needs.
"""

from __future__ import annotations

import re
import zlib

from nextscale.model.images.containers import PNG_MAGIC

_JPEG_SCAN = 0xDA
JPEG_CODING = frozenset((*range(0xC0, 0xC8), *range(0xC9, 0xD0), _JPEG_SCAN, 0xDB, 0xDC, 0xDD))
"""The markers of the JPEG segments that hold frame headers, coding tables and scan headers."""

_JPEG_APPLICATION = {
    0xE0: rb"JFIF\0.{7}\0\0",  # The last two bytes are the size of a thumbnail.
    0xE1: rb"Exif\0\0MM\0\*\0\0\0\x08\0\x01\x01\x12.{10}\0{4}",  # The orientation is the only tag.
    0xE2: rb"ICC_PROFILE\0.*",
    0xEE: rb"Adobe.{7}",
}
"""The pattern for the whole content of each application segment that a JPEG may keep, by marker."""

_JPEG_MARKER = re.compile(rb"\xff+([^\xff])")
_END_OF_SCAN = re.compile(rb"\xff[^\x00\xd0-\xd7\xff]")

_PNG_CHUNKS = re.compile(rb"IHDR(?:PLTE)?(?:tRNS)?(?:IDAT)+IEND")
_WEBP_CHUNKS = re.compile(rb"(?:VP8X)?(?:(?:ALPH)?VP8 |VP8L)")
_MAX_CHUNK_BYTES = {b"IHDR": 13, b"PLTE": 768, b"tRNS": 256, b"IEND": 0, b"VP8X": 10}

_INFLATED_AT_ONCE = 1 << 14
"""The number of compressed bytes that are inflated at a time. They expand to at most about 16 MB."""


def has_leftovers(data: bytes) -> bool:
    """Return whether an image file may hold anything besides its pixels, orientation and colour profile.

    Only JPEG, PNG and WebP files are parsed. The result is True for any other format.
    """
    if data.startswith(b"\xff\xd8"):
        return not _is_bare_jpeg(data)
    if data.startswith(PNG_MAGIC):
        return not _is_bare_png(data)
    return not (data.startswith(b"RIFF") and _is_bare_webp(data))


def _is_bare_jpeg(data: bytes) -> bool:
    at = 2
    while found := _JPEG_MARKER.match(data, at):
        marker, start = found[1][0], found.end()
        if marker == 0xD9:
            return start == len(data)
        at = start + int.from_bytes(data[start : start + 2], "big")
        allowed = _JPEG_APPLICATION.get(marker)
        if marker not in JPEG_CODING and not (allowed and re.fullmatch(allowed, data[start + 2 : at], re.S)):
            return False
        if marker == _JPEG_SCAN:
            at = end.start() if (end := _END_OF_SCAN.search(data, at)) else len(data)
    return False


def _is_bare_png(data: bytes) -> bool:
    chunks, at = [], len(PNG_MAGIC)
    while at < len(data):
        size = int.from_bytes(data[at : at + 4], "big")
        chunks.append((data[at + 4 : at + 8], data[at + 8 : at + 8 + size]))
        at += 12 + size
    if at != len(data) or not _are_expected(chunks, _PNG_CHUNKS):
        return False
    stream, inflater = b"".join(content for name, content in chunks if name == b"IDAT"), zlib.decompressobj()
    try:
        for start in range(0, len(stream), _INFLATED_AT_ONCE):
            inflater.decompress(stream[start : start + _INFLATED_AT_ONCE])
            if inflater.unused_data:
                return False
    except zlib.error:
        return False
    return inflater.eof


def _is_bare_webp(data: bytes) -> bool:
    chunks, at = [], 12
    while at < len(data):
        size = int.from_bytes(data[at + 4 : at + 8], "little")
        chunks.append((data[at : at + 4], data[at + 8 : at + 8 + size]))
        at += 8 + size + size % 2
    return at == len(data) and _are_expected(chunks, _WEBP_CHUNKS)


def _are_expected(chunks: list[tuple[bytes, bytes]], order: re.Pattern[bytes]) -> bool:
    """Return whether the names of the chunks match `order`, and no chunk is longer than its format needs."""
    fits = all(len(content) <= _MAX_CHUNK_BYTES.get(name, len(content)) for name, content in chunks)
    return fits and order.fullmatch(b"".join(name for name, _ in chunks)) is not None
