"""Colours of files that mean other than sRGB by their numbers, against published values and formulas."""

import io
import struct
import zlib

import numpy as np
import pytest
from PIL import Image, ImageCms

from nextscale.jobs.common.media.images import decode, decode_reduced
from nextscale.model.images.colours import (
    ADOBE_RGB_CURVE,
    ADOBE_RGB_PRIMARIES,
    SRGB_CURVE,
    SRGB_PRIMARIES,
    display_profile,
)
from nextscale.model.images.decoding import decode_rgba

ADOBE_RGB = display_profile(ADOBE_RGB_PRIMARIES, ADOBE_RGB_CURVE)
DISPLAY_P3 = display_profile((0.3127, 0.3290, 0.68, 0.32, 0.265, 0.69, 0.15, 0.06), SRGB_CURVE)
PROPHOTO = display_profile((0.3457, 0.3585, 0.7347, 0.2653, 0.1596, 0.8404, 0.0366, 0.0001), (1.8,))

GREEN = (80, 200, 100)
SAME_GREEN = {"adobe": (129, 199, 106), "p3": (114, 197, 111), "prophoto": (118, 177, 98)}
"""How wider spaces write it, by the matrices of CSS Color 4."""


def encode(picture: Image.Image, name: str = "PNG", **options: object) -> bytes:
    buffer = io.BytesIO()
    picture.save(buffer, name, **options)
    return buffer.getvalue()


def with_chunks(png: bytes, *chunks: tuple[bytes, bytes]) -> bytes:
    """A PNG with more chunks behind its header."""
    more = b"".join(
        struct.pack(">I", len(body)) + name + body + struct.pack(">I", zlib.crc32(name + body))
        for name, body in chunks
    )
    return png[:33] + more + png[33:]


def colour(data: bytes) -> tuple[int, ...]:
    pixel = decode(data).getpixel((8, 8))
    assert isinstance(pixel, tuple)
    return pixel


def near(one: tuple[int, ...], other: tuple[int, ...], steps: int = 3) -> bool:
    return max(abs(a - b) for a, b in zip(one, other, strict=True)) <= steps


@pytest.mark.parametrize("name", ["PNG", "JPEG", "WEBP", "TIFF", "AVIF"])
def test_a_picture_in_adobe_rgb_looks_as_people_see_it(name: str) -> None:
    stored = Image.new("RGB", (16, 16), SAME_GREEN["adobe"])
    lossless = {"quality": 100, "subsampling": 0} if name == "JPEG" else {"quality": 100}
    assert near(colour(encode(stored, name, icc_profile=ADOBE_RGB, **lossless)), GREEN, 4)
    assert near(colour(encode(stored, name, **lossless)), SAME_GREEN["adobe"], 4)


@pytest.mark.parametrize(("space", "profile"), [("p3", DISPLAY_P3), ("prophoto", PROPHOTO)])
def test_other_wide_spaces(space: str, profile: bytes) -> None:
    picture = Image.new("RGB", (16, 16), SAME_GREEN[space])
    assert near(colour(encode(picture, icc_profile=profile)), GREEN)


def test_a_camera_that_says_adobe_rgb_in_its_exif_alone() -> None:
    exif = Image.Exif()
    exif.get_ifd(0x8769)[0xA005] = {1: "R03"}
    stored = Image.new("RGB", (16, 16), SAME_GREEN["adobe"])
    data = encode(stored, "JPEG", exif=exif, quality=100, subsampling=0)
    assert near(colour(data), GREEN, 4)


def test_transparency_palettes_and_reduced_pictures_are_converted_too() -> None:
    stored = Image.new("RGBA", (16, 16), (*SAME_GREEN["adobe"], 128))
    assert near(decode_rgba(encode(stored, icc_profile=ADOBE_RGB)).getpixel((8, 8)), (*GREEN, 128))
    assert near(colour(encode(stored, icc_profile=ADOBE_RGB)), (167, 227, 177))
    few = stored.convert("RGB").quantize(4)
    assert near(colour(encode(few, icc_profile=ADOBE_RGB)), GREEN)
    large = encode(stored.convert("RGB").resize((600, 600)), "JPEG", icc_profile=ADOBE_RGB, quality=100)
    assert near(decode_reduced(large, 64)[0].getpixel((8, 8)), GREEN, 4)


def test_an_srgb_profile_changes_no_bit() -> None:
    values = np.random.default_rng(0).integers(0, 256, (64, 64, 3), np.uint8)
    picture = Image.fromarray(values)
    for profile in (
        display_profile(SRGB_PRIMARIES, SRGB_CURVE),
        ImageCms.ImageCmsProfile(ImageCms.createProfile("sRGB")).tobytes(),
    ):
        assert np.array_equal(np.asarray(decode(encode(picture, icc_profile=profile))), values)


def test_grey_and_inks() -> None:
    light = display_profile(SRGB_PRIMARIES, (1.0,))  # half the light is 188 in sRGB
    for mode, grey in (("L", 128), ("LA", (128, 255)), ("I;16", 128 * 257)):
        picture = Image.new(mode, (16, 16), grey)
        assert near(colour(encode(picture, icc_profile=light)), (188, 188, 188)), mode
    # a profile of another kind of picture says nothing
    inks = Image.new("CMYK", (16, 16), (255, 0, 0, 0))
    assert colour(encode(inks, "TIFF", icc_profile=ADOBE_RGB)) == colour(encode(inks, "TIFF"))


def test_what_a_png_says_without_a_profile() -> None:
    linear = struct.pack(">I", 100_000)
    primaries = struct.pack(">8I", *(round(value * 100_000) for value in ADOBE_RGB_PRIMARIES))
    half = encode(Image.new("RGB", (16, 16), (128, 128, 128)))
    adobe = encode(Image.new("RGB", (16, 16), SAME_GREEN["adobe"]))
    p3 = encode(Image.new("RGB", (16, 16), SAME_GREEN["p3"]))
    assert near(colour(with_chunks(half, (b"gAMA", linear))), (188, 188, 188))
    assert colour(with_chunks(half, (b"gAMA", linear), (b"sRGB", b"\0"))) == (128, 128, 128)
    assert colour(with_chunks(half, (b"gAMA", struct.pack(">I", 45_455)))) == (128, 128, 128)
    assert near(colour(with_chunks(adobe, (b"gAMA", struct.pack(">I", 45_470)), (b"cHRM", primaries))), GREEN)
    assert near(colour(with_chunks(p3, (b"cICP", bytes([12, 13, 0, 1])))), GREEN)


@pytest.mark.parametrize("profile", [b"x", ADOBE_RGB[:200], b"\0" * 600, ADOBE_RGB.replace(b"acsp", b"xxxx")])
@pytest.mark.parametrize("name", ["PNG", "JPEG", "WEBP", "TIFF"])
def test_a_broken_profile_leaves_the_colours_as_they_are(name: str, profile: bytes) -> None:
    picture = Image.new("RGB", (16, 16), (10, 200, 90))
    assert colour(encode(picture, name, icc_profile=profile)) == colour(encode(picture, name))


def test_a_decoded_picture_is_not_converted_again_when_it_is_written() -> None:
    once = decode(encode(Image.new("RGB", (16, 16), SAME_GREEN["adobe"]), icc_profile=ADOBE_RGB))
    assert near(colour(encode(once)), GREEN)
