"""Remarks in picture files, odd and damaged, that cost no picture its pixels."""

import io
import struct
import tracemalloc
import zlib

import numpy as np
import pytest
from hypothesis import given
from hypothesis import strategies as st
from PIL import Image, TiffImagePlugin

from nextscale.jobs.common.media.images import DecodeError, decode, picture_format

PIXELS = np.random.default_rng(0).integers(0, 256, (24, 32, 3), np.uint8)
NAMES = ["PNG", "JPEG", "WEBP", "TIFF", "GIF", "BMP", "AVIF"]


def encode(name: str, **options: object) -> bytes:
    buffer = io.BytesIO()
    Image.fromarray(PIXELS).save(buffer, name, **options)
    return buffer.getvalue()


PNG, JPEG = encode("PNG"), encode("JPEG")


def chunk(name: bytes, body: bytes, wrong: int = 0) -> bytes:
    crc = zlib.crc32(name + body) ^ wrong
    return struct.pack(">I", len(body)) + name + body + struct.pack(">I", crc)


def segment(marker: int, body: bytes) -> bytes:
    return bytes([0xFF, marker]) + struct.pack(">H", len(body) + 2) + body


def assert_whole(data: bytes, plain: bytes) -> None:
    """Decoded as the same file without remarks."""
    assert np.array_equal(np.asarray(decode(data)), np.asarray(decode(plain)))
    assert picture_format(data) == picture_format(plain)


TEXT = zlib.compress(b'{"node": 1}' * 500_000)
CHUNKS = {
    "long compressed text": chunk(b"iTXt", b"workflow\0\1\0\0\0" + TEXT),
    "long old text": chunk(b"zTXt", b"workflow\0\0" + TEXT),
    "unknown compression": chunk(b"zTXt", b"workflow\0\7" + TEXT),
    "wrong checksum": chunk(b"tEXt", b"Author\0me", wrong=1),
    "transparency with a wrong checksum": chunk(b"tRNS", bytes(6), wrong=1),
    "short resolution": chunk(b"pHYs", b"\0"),
    "short gamma": chunk(b"gAMA", b"\0"),
    "no gamma": chunk(b"gAMA", bytes(4)),
    "short chromaticities": chunk(b"cHRM", bytes(7)),
    "black chromaticities": chunk(b"cHRM", bytes(32)),
    "no profile": chunk(b"iCCP", b""),
    "unknown profile": chunk(b"iCCP", b"name\0\5abc"),
    "damaged exif": chunk(b"eXIf", b"MM\0*garbage"),
    "an animation of no frames": chunk(b"acTL", bytes(8)),
}


@pytest.mark.parametrize("name", CHUNKS)
def test_a_png_with_odd_chunks(name: str) -> None:
    assert_whole(PNG[:33] + CHUNKS[name] + PNG[33:], PNG)
    assert_whole(PNG[:-12] + CHUNKS[name] + PNG[-12:], PNG)


@pytest.mark.integration
def test_a_text_that_would_fill_the_memory_is_not_inflated() -> None:
    bomb = zlib.compress(bytes(100_000_000), 9)
    data = PNG[:33] + chunk(b"zTXt", b"bomb\0\0" + bomb) + chunk(b"iCCP", b"bomb\0\0" + bomb) + PNG[33:]
    tracemalloc.start()
    assert_whole(data, PNG)
    assert tracemalloc.get_traced_memory()[1] < 60_000_000
    tracemalloc.stop()


def test_damage_to_the_pixels_is_still_damage() -> None:
    """The negative control: only remarks may be broken."""
    at = PNG.index(b"IDAT") + 40
    for data in (PNG[: len(PNG) // 2], PNG[:at] + bytes(60) + PNG[at + 60 :], PNG[:33] + PNG[-12:]):
        with pytest.raises(DecodeError):
            decode(data)


SEGMENTS = {
    "short profile": segment(0xE2, b"ICC_PROFILE\0"),
    "short JFIF": segment(0xE0, b"JFIF\0"),
    "short Adobe": segment(0xEE, b"Adobe"),
    "second pictures that are none": segment(0xE2, b"MPF\0MM\0*\0\0\0\x08\0\0"),
    "damaged Photoshop": segment(0xED, b"Photoshop 3.0\0" + b"8BIM\4\4\xff"),
    "damaged EXIF": segment(0xE1, b"Exif\0\0garbage"),
    "huge EXIF": segment(0xE1, b"Exif\0\0MM\0*" + bytes(65_000)) * 20,
    "comment": segment(0xFE, b"\xff" * 60_000),
}


@pytest.mark.parametrize("name", SEGMENTS)
def test_a_jpeg_with_odd_segments(name: str) -> None:
    assert_whole(JPEG[:2] + SEGMENTS[name] + JPEG[2:], JPEG)


@given(st.integers(0xE0, 0xEF), st.sampled_from([b"", b"Exif\0\0", b"MPF\0", b"ICC_PROFILE\0"]), st.binary())
def test_no_segment_costs_a_jpeg(marker: int, head: bytes, body: bytes) -> None:
    assert decode(JPEG[:2] + segment(marker, head + body) + JPEG[2:]).mode == "RGB"


@pytest.mark.parametrize("name", NAMES)
def test_bytes_behind_a_picture(name: str) -> None:
    assert_whole(encode(name) + b"appended by a camera" * 500, encode(name))


def test_remarks_that_were_cut_off() -> None:
    plain = encode("WEBP")
    assert_whole(encode("WEBP", xmp=b"x" * 5000)[:-3000], plain)
    assert_whole(PNG[:-12] + chunk(b"tEXt", b"a" * 5000)[:-3000], PNG)


def test_an_avif_with_damaged_exif() -> None:
    exif = Image.Exif()
    exif[0x010F] = "maker"
    data = encode("AVIF", exif=exif)
    assert_whole(data.replace(b"MM\0*", b"????"), encode("AVIF"))


def test_a_tiff_with_damaged_tags() -> None:
    tags = TiffImagePlugin.ImageFileDirectory_v2()
    tags[0x010E] = "what it shows, in many words"
    data = encode("TIFF", tiffinfo=tags)
    entry = data.index(struct.pack("<HH", 0x010E, 2))
    beyond = data[: entry + 8] + struct.pack("<I", 1 << 31) + data[entry + 12 :]
    assert_whole(beyond, encode("TIFF"))
