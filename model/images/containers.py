"""Separate the pixel data in an image file from its metadata.

The decoder never sees text, maker notes, thumbnails or damaged metadata, so none of them can make an image
fail to decode. Compressed text is never inflated. Two kinds of metadata are kept, unparsed: the EXIF block,
which holds the orientation, and the colour profile.
"""

from __future__ import annotations

import struct
import zlib
from collections.abc import Iterator
from typing import Literal, NamedTuple

from nextscale.model.images.colours import SRGB_CURVE, SRGB_PRIMARIES, display_profile

PNG_MAGIC = b"\x89PNG\r\n\x1a\n"

_MAX_PROFILE_BYTES = 16 << 20
"""The maximum decompressed size of an ICC profile. Profiles for printing presses take a few MB."""

_PNG_PIXELS = (b"IHDR", b"PLTE", b"IDAT", b"IEND")
_WEBP_PIXELS = (b"VP8 ", b"VP8L", b"ALPH", b"ANIM", b"ANMF")
_WEBP_FLAGS = 0x12
"""The mask of the WebP header flags for alpha and animation. The other flags announce metadata."""

_EXIF = b"Exif\0\0"

_TIFF_PIXELS = frozenset(
    (*range(254, 267), *range(273, 280), *range(284, 298), *range(317, 348), *range(512, 533))
)
_TIFF_PROFILE = 34675
"""The number of the TIFF tag that holds the ICC colour profile.

It is not in `_TIFF_PIXELS`, which has only the orientation and the tags that a decoder needs.
"""

_CICP_PRIMARIES = {
    1: SRGB_PRIMARIES,
    9: (0.3127, 0.3290, 0.708, 0.292, 0.170, 0.797, 0.131, 0.046),  # BT.2020
    12: (0.3127, 0.3290, 0.680, 0.320, 0.265, 0.690, 0.150, 0.060),  # Display P3
}
_CICP_CURVES = {4: (2.2,), 8: (1.0,), **dict.fromkeys((1, 6, 13, 14, 15), SRGB_CURVE)}
"""The transfer curve for each H.273 code.

Video curves are treated as sRGB, as browsers do. HDR curves are not included.
"""

_SRGB_EXPONENT = 0.45455
"""The value of a PNG's gAMA chunk that stands for the sRGB curve, which is not a pure power function."""


class Parts(NamedTuple):
    """An image file without its metadata, together with the EXIF block and ICC profile that were removed."""

    pixels: bytes
    exif: bytes = b""
    """The EXIF block in the form that a JPEG stores, starting with `Exif`. It is empty if there is none."""
    profile: bytes = b""
    """The ICC colour profile. It is empty if there is none."""


def take_apart(data: bytes) -> Parts:
    """Split an image file into its pixel data, its EXIF block and its colour profile.

    GIF files, BMP files and data that is not an image are returned unchanged, as the pixel data.
    """
    if data.startswith(PNG_MAGIC):
        return _png(data)
    if data.startswith(b"\xff\xd8"):
        return _jpeg(data)
    if data.startswith(b"RIFF") and data[8:12] == b"WEBP":
        return _webp(data)
    if data.startswith((b"II*\0", b"MM\0*")):
        return _tiff(data)
    if data[4:8] == b"ftyp":
        # EXIF does not determine the orientation of an AVIF or HEIC file. Renaming the EXIF item makes
        # decoders ignore it.
        return Parts(data.replace(b"Exif", b"none", 1))
    return Parts(data)


def iter_png_chunks(data: bytes) -> Iterator[tuple[bytes, bytes]]:
    """Yield the name and the content of each intact chunk of a PNG, except for the chunks with pixel data."""
    start, name = len(PNG_MAGIC), b""
    while start < len(data) and name != b"IEND":
        name, end = data[start + 4 : start + 8], start + 8 + int.from_bytes(data[start : start + 4], "big")
        if (
            name not in _PNG_PIXELS
            and zlib.crc32(data[start + 4 : end]).to_bytes(4, "big") == data[end : end + 4]
        ):
            yield name, data[start + 8 : end]
        start = end + 4


def _cicp_profile(primaries: int, transfer: int) -> bytes:
    """Build the ICC profile for H.273 primaries and transfer codes. Return no bytes if a code is unknown."""
    if primaries in _CICP_PRIMARIES and transfer in _CICP_CURVES:
        return display_profile(_CICP_PRIMARIES[primaries], _CICP_CURVES[transfer])
    return b""


def _png(data: bytes) -> Parts:
    pixels, metadata = [PNG_MAGIC], dict[bytes, bytes]()
    start, name, has_pixels = len(PNG_MAGIC), b"", False
    while start < len(data) and name != b"IEND":
        end = start + 12 + int.from_bytes(data[start : start + 4], "big")
        chunk, start = data[start:end], end
        name, content = chunk[4:8], chunk[8:-4]
        has_pixels |= name == b"IDAT"
        if name in _PNG_PIXELS or (end > len(data) and not has_pixels):
            pixels.append(chunk)
        elif zlib.crc32(chunk[4:-4]) != int.from_bytes(chunk[-4:], "big"):
            continue
        elif name == b"tRNS" or (name == b"acTL" and len(content) == 8 and content[:4] > b"\0\0\0\1"):
            pixels.append(chunk)
        elif name in (b"eXIf", b"cICP", b"iCCP", b"sRGB", b"cHRM", b"gAMA"):
            metadata[name] = content
    exif = _EXIF + metadata[b"eXIf"] if b"eXIf" in metadata else b""
    return Parts(b"".join(pixels), exif, _png_profile(metadata))


def _png_profile(metadata: dict[bytes, bytes]) -> bytes:
    """Return the ICC profile that a PNG's metadata chunks define, or no bytes if there is none to apply.

    If several chunks define the colour space, the order of precedence is cICP, iCCP, sRGB, and then cHRM with
    gAMA (PNG specification, third edition, section 4.3).
    """
    try:
        if b"cICP" in metadata:
            primaries, transfer = metadata[b"cICP"][:2]
            if profile := _cicp_profile(primaries, transfer):
                return profile
        if b"iCCP" in metadata:
            compressed = metadata[b"iCCP"].split(b"\0", 1)[1][1:]
            return zlib.decompressobj().decompress(compressed, _MAX_PROFILE_BYTES)
        if b"sRGB" in metadata or not metadata.keys() & {b"cHRM", b"gAMA"}:
            return b""
        primaries_xy, exponent = SRGB_PRIMARIES, _SRGB_EXPONENT
        if b"cHRM" in metadata:
            primaries_xy = tuple(value / 100_000 for value in struct.unpack(">8I", metadata[b"cHRM"]))
        if b"gAMA" in metadata:
            exponent = int.from_bytes(metadata[b"gAMA"], "big") / 100_000
        is_srgb = primaries_xy == SRGB_PRIMARIES and abs(exponent - _SRGB_EXPONENT) < 0.02
        return display_profile(primaries_xy, SRGB_CURVE if is_srgb else (1 / exponent,))
    except ArithmeticError, LookupError, ValueError, struct.error, zlib.error:
        return b""


def _jpeg(data: bytes) -> Parts:
    pixels, exif, profile = [data[:2]], list[bytes](), list[bytes]()
    start = 2
    while data[start : start + 1] == b"\xff" and data[start + 1 : start + 2] not in b"\xda":
        marker, end = data[start + 1], start + 2 + int.from_bytes(data[start + 2 : start + 4], "big")
        if marker == 0xFF:  # padding
            start += 1
            continue
        if end > len(data):
            break
        content = data[start + 4 : end]
        if marker == 0xE1 and content.startswith(_EXIF):
            exif.append(content.removeprefix(_EXIF))
        elif marker == 0xE2 and content.startswith(b"ICC_PROFILE\0"):
            profile.append(content[12:])
        elif not _is_jpeg_metadata(marker, content):
            pixels.append(data[start:end])
        start = end
    pixels.append(data[start:])
    icc = b"".join(part[2:] for part in sorted(profile))  # Each part starts with its sequence number.
    return Parts(b"".join(pixels), _EXIF + b"".join(exif) if exif else b"", icc)


def _is_jpeg_metadata(marker: int, content: bytes) -> bool:
    """Return whether a JPEG segment is metadata that a decoder does not need.

    The JFIF and Adobe segments are needed, because they define the colour encoding.
    """
    if marker == 0xE0:
        return len(content) < 14 or not content.startswith(b"JFIF\0")
    if marker == 0xEE:
        return len(content) < 12 or not content.startswith(b"Adobe")
    return 0xE0 <= marker <= 0xEF or marker == 0xFE


def _webp(data: bytes) -> Parts:
    pixels, metadata, start = list[bytes](), dict[bytes, bytes](), 12
    while start < len(data):
        name, size = data[start : start + 4], int.from_bytes(data[start + 4 : start + 8], "little")
        chunk = data[start : start + 8 + size + size % 2]
        start += 8 + size + size % 2
        if name == b"VP8X":
            flags = int.from_bytes(chunk[8:9], "little") & _WEBP_FLAGS
            pixels.append(chunk[:8] + bytes([flags]) + chunk[9:])
        elif name in _WEBP_PIXELS:
            pixels.append(chunk)
        else:
            metadata.setdefault(name, chunk[8 : 8 + size])
    body = b"WEBP" + b"".join(pixels)
    exif = metadata.get(b"EXIF", b"").removeprefix(_EXIF)
    picture = b"RIFF" + len(body).to_bytes(4, "little") + body
    return Parts(picture, _EXIF + exif if exif else b"", metadata.get(b"ICCP", b""))


def _tiff(data: bytes) -> Parts:
    """Strip the metadata and later pages from a TIFF by rewriting the directory of its first page."""
    order: Literal["little", "big"] = "little" if data.startswith(b"II") else "big"

    def number(start: int, size: int) -> int:
        return int.from_bytes(data[start : start + size], order)

    start = number(4, 4)
    entries = {number(at, 2): at for at in range(start + 2, start + 2 + 12 * number(start, 2), 12)}
    kept = [data[at : at + 12] for tag, at in entries.items() if tag in _TIFF_PIXELS]
    directory = len(kept).to_bytes(2, order) + b"".join(kept) + bytes(4)
    profile = b""
    if at := entries.get(_TIFF_PROFILE):
        profile = data[number(at + 8, 4) :][: number(at + 4, 4)]
    return Parts(data[:start] + directory + data[start + len(directory) :], profile=profile)
