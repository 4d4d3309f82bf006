"""Read the artist and the copyright notice of an image file, from EXIF, XMP, IPTC or a PNG's text chunks."""

from __future__ import annotations

import html
import io
import re
import zlib
from contextlib import suppress

from PIL import Image

from nextscale.jobs.common.media.tiff_tags import TEXT, Tag, read_tags
from nextscale.model.images.containers import PNG_MAGIC, iter_png_chunks, take_apart

_ARTIST, _COPYRIGHT = 315, 33432
_TAGS = frozenset({_ARTIST, _COPYRIGHT})
_TIFF_IPTC = 33723

_XMP_NAMES = {_ARTIST: b"dc:creator", _COPYRIGHT: b"dc:rights"}
_XMP_ITEM = re.compile(rb"<rdf:li\b[^<>]*>([^<]*)")
_IPTC_NAMES = {b"\2\x50": _ARTIST, b"\2\x74": _COPYRIGHT}
_PHOTOSHOP_IPTC = b"8BIM\4\4"
_PNG_KEYWORDS = {b"Author": _ARTIST, b"Copyright": _COPYRIGHT}

_MAX_BYTES = 8_000
"""The maximum length of a credit. Both credits must fit into one JPEG segment of 64 kB."""


def read_credits(data: bytes) -> dict[int, Tag]:
    """Return an image file's artist and copyright notice as EXIF tags, by number.

    If a credit is stated in several places, EXIF takes precedence over XMP, and XMP over the other places.
    """
    in_exif = {name: tag.content for name, tag in read_tags(_find_exif(data), _TAGS).items()}
    credits_: dict[int, Tag] = {}
    for found in (in_exif, _read_xmp(data), _read_iptc(data), _read_png_texts(data)):
        for name, content in found.items():
            # Cameras overwrite a name in a field of fixed length, so an earlier owner's name may follow it.
            if text := content.partition(b"\0")[0].strip()[:_MAX_BYTES]:
                credits_.setdefault(name, Tag(TEXT, text + b"\0"))
    return credits_


def _find_exif(data: bytes) -> bytes:
    """Return an image file's EXIF block from its TIFF header on. Without a block, return the whole file."""
    exif = take_apart(data).exif
    if data[4:8] == b"ftyp":
        with suppress(Exception):  # The decoders of AVIF and HEIC refuse a file with a damaged EXIF block.
            exif = Image.open(io.BytesIO(data)).info["exif"] or b""
    return exif.removeprefix(b"Exif\0\0") or data


def _read_xmp(data: bytes) -> dict[int, bytes]:
    """Read the credits in XMP, which is plain XML in every image format."""
    found = {}
    for name, element in _XMP_NAMES.items():
        if (start := data.find(b"<%s" % element)) >= 0:
            content, end, _ = data[start : start + _MAX_BYTES].partition(b"</%s>" % element)
            items = b"; ".join(dict.fromkeys(_XMP_ITEM.findall(content))) if end else b""
            found[name] = html.unescape(items.decode(errors="replace")).encode()
    return found


def _read_iptc(data: bytes) -> dict[int, bytes]:
    """Read the credits in the IPTC record of a TIFF tag or a Photoshop resource."""
    at = 0
    if tag := read_tags(data, frozenset({_TIFF_IPTC})).get(_TIFF_IPTC):
        data = tag.content
    elif (start := data.find(_PHOTOSHOP_IPTC)) >= 0:
        at = start + len(_PHOTOSHOP_IPTC)
        at += (int.from_bytes(data[at : at + 1], "big") + 2) // 2 * 2 + 4  # Skip the name and the length.
    found: dict[int, list[bytes]] = {}
    while data[at : at + 1] == b"\x1c":
        end = at + 5 + int.from_bytes(data[at + 3 : at + 5], "big")
        if name := _IPTC_NAMES.get(data[at + 1 : at + 3]):
            found.setdefault(name, []).append(data[at + 5 : end])
        at = end
    return {name: b"; ".join(items) for name, items in found.items()}


def _read_png_texts(data: bytes) -> dict[int, bytes]:
    found = {}
    for kind, content in iter_png_chunks(data) if data.startswith(PNG_MAGIC) else ():
        if kind not in (b"tEXt", b"zTXt", b"iTXt"):
            continue
        keyword, _, text = content.partition(b"\0")
        if name := _PNG_KEYWORDS.get(keyword):
            with suppress(zlib.error):
                found[name] = _decode_png_text(kind, text)
    return found


def _decode_png_text(kind: bytes, text: bytes) -> bytes:
    """Convert the part of a PNG text chunk that follows its keyword to UTF-8."""
    if kind == b"iTXt":  # A compression flag and method, a language and a translated keyword come first.
        is_compressed, text = text[:1] == b"\1", text[2:].split(b"\0", 2)[-1]
        return zlib.decompressobj().decompress(text, _MAX_BYTES) if is_compressed else text
    if kind == b"zTXt":
        text = zlib.decompressobj().decompress(text[1:], _MAX_BYTES)
    return text.decode("latin-1").encode()
