"""An exported image file keeps its pixels, orientation, colour profile and credits, and nothing else."""

import io
import struct

import numpy as np
import pytest
from PIL import Image, ImageOps, PngImagePlugin
from tests.jobs.common.media.test_leftovers import FILES, IMAGE, JPEG, SECRET, insert, png_chunk, segment

from nextscale.jobs.common.media.images import decode
from nextscale.jobs.common.media.portable import make_portable
from nextscale.model.images.colours import ADOBE_RGB_CURVE, ADOBE_RGB_PRIMARIES, display_profile
from nextscale.model.images.decoding import decode_rgba
from nextscale.model.images.encoding import encode_image

PROFILE = display_profile(ADOBE_RGB_PRIMARIES, ADOBE_RGB_CURVE)
CREDITS = {315: "A. Painter", 33432: "CC BY 4.0"}
LATITUDE = 48, 51, 2961
TRANSPARENT = Image.merge("RGBA", [*IMAGE.split(), IMAGE.getchannel("G")])


def from_a_phone(image, kind, orientation=6, **options):
    """Encode an image with credits, and with private data wherever its format has a place for it."""
    tags, texts = Image.Exif(), PngImagePlugin.PngInfo()
    tags.update({274: orientation, 270: SECRET.decode(), **CREDITS})
    if "compression" not in options:  # libtiff cannot write nested directories.
        tags[0x8825] = {1: "N", 2: tuple(map(float, LATITUDE))}
        tags[0x8769] = {0xA430: SECRET.decode(), 0xA431: SECRET.decode(), 0x927C: SECRET}
    texts.add_text("Location", SECRET.decode())
    private = {"exif": tags.tobytes(), "xmp": SECRET, "comment": SECRET, "pnginfo": texts}
    return encode_image(image, kind, **private, **options)


def open_image(data):
    return Image.open(io.BytesIO(data))


def has_latitude(data):
    return any(struct.pack(f"{order}II", LATITUDE[2], 1) in data for order in "<>")


@pytest.mark.parametrize(
    ("kind", "image", "options"),
    [
        ("JPEG", IMAGE, {}),
        ("JPEG", IMAGE, {"progressive": True, "restart_marker_blocks": 1}),
        ("MPO", IMAGE, {"save_all": True, "append_images": [IMAGE]}),
        ("PNG", TRANSPARENT, {}),
        ("PNG", IMAGE.convert("P"), {"transparency": 0}),
        ("PNG", Image.fromarray(np.arange(1536, dtype=np.uint16).reshape(32, 48) * 41), {}),
        ("WEBP", IMAGE, {}),
        ("WEBP", TRANSPARENT, {}),
        ("WEBP", TRANSPARENT, {"lossless": True}),
        ("TIFF", IMAGE, {}),
        ("TIFF", IMAGE, {"save_all": True, "append_images": [Image.frombytes("L", (12, 1), SECRET)]}),
        ("TIFF", TRANSPARENT, {"compression": "tiff_lzw", "strip_size": 500}),
        ("TIFF", IMAGE, {"compression": "jpeg"}),
    ],
)
def test_a_photo_loses_only_its_private_data(kind, image, options):
    data = from_a_phone(image, kind, icc_profile=PROFILE, **options) + b"\0\0\0\x18ftypmp42" + SECRET
    assert has_latitude(data) or "compression" in options
    _, bare = make_portable(data)
    assert SECRET not in bare
    assert not has_latitude(bare)
    before, after = open_image(data), open_image(bare)
    assert (after.format, after.mode) == (kind.replace("MPO", "JPEG"), before.mode)
    assert getattr(after, "n_frames", 1) == 1
    assert after.info["icc_profile"] == PROFILE
    assert {274: 6, **CREDITS}.items() <= dict(after.getexif()).items()
    assert np.array_equal(ImageOps.exif_transpose(after), ImageOps.exif_transpose(before))
    assert decode_rgba(bare) == decode_rgba(data)
    assert make_portable(bare)[1] == bare
    assert b"Painter" not in make_portable(data, keep_credits=False)[1]


@pytest.mark.parametrize("kind", ["JPEG", "PNG", "WEBP", "GIF", "BMP"])
def test_a_file_without_metadata_keeps_its_bytes(kind):
    data = encode_image(IMAGE, kind)
    assert make_portable(data)[1] == make_portable(data + SECRET)[1] == data


def test_a_gif_loses_its_comment_and_stays_transparent():
    image = IMAGE.convert("P")
    data = encode_image(image, "GIF", comment=SECRET, transparency=image.getpixel((0, 0)))
    suffix, bare = make_portable(data)
    assert (suffix, SECRET in data, SECRET in bare) == ("gif", True, False)
    assert decode_rgba(bare) == decode_rgba(data)
    assert decode_rgba(bare).getpixel((0, 0))[3] == 0


@pytest.mark.parametrize("name", FILES)
def test_an_irregular_file_keeps_its_exact_pixels(name):
    suffix, bare = make_portable(FILES[name], keep_credits=False)
    assert decode(bare) == decode(FILES[name])
    assert (suffix == "jpg") == FILES[name].startswith(b"\xff\xd8")


@pytest.mark.parametrize(("kind", "wanted"), [("AVIF", None), ("PNG", "jpg"), ("JPEG", "png")])
def test_a_converted_file_is_upright_and_keeps_its_credits(kind, wanted):
    data = from_a_phone(IMAGE, kind)
    suffix, bare = make_portable(data, wanted)
    assert (suffix, SECRET in data, SECRET in bare) == (wanted or "jpg", True, False)
    assert (open_image(bare).size, dict(open_image(bare).getexif())) == ((32, 48), CREDITS)


def test_a_png_keeps_the_chunks_that_define_its_colours():
    plain = encode_image(IMAGE, "PNG")
    data = plain[:33] + png_chunk(b"gAMA", (100_000).to_bytes(4, "big")) + plain[33:]
    assert decode(data) != decode(plain)
    assert make_portable(data)[1] == data


XMP = (
    b"<dc:creator><rdf:Seq><rdf:li>A. Painter</rdf:li></rdf:Seq></dc:creator><exif:GPSLatitude>%s"
    b'</exif:GPSLatitude><dc:rights><rdf:Alt><rdf:li xml:lang="x-default">CC&#32;BY 4.0</rdf:li></rdf:Alt>'
    b"</dc:rights>"
) % SECRET
IPTC = b"".join(
    b"\x1c\2" + bytes([number, 0, len(text)]) + text
    for number, text in {0x5A: SECRET, 0x50: b"A. Painter", 0x74: b"CC BY 4.0"}.items()
)


def with_png_texts():
    texts = PngImagePlugin.PngInfo()
    texts.add_text("Author", "A. Painter", zip=True)
    texts.add_itxt("Copyright", "CC BY 4.0", lang="en")
    texts.add_text("Source", SECRET.decode())
    return encode_image(IMAGE, "PNG", pnginfo=texts)


def with_an_overwritten_name():
    (tags := Image.Exif()).update(CREDITS | {315: f"A. Painter\0{SECRET.decode()}"})
    return encode_image(IMAGE, "JPEG", exif=tags)


CREDITED = {
    "XMP in a JPEG": encode_image(IMAGE, "JPEG", xmp=XMP),
    "XMP in a WebP": encode_image(IMAGE, "WEBP", xmp=XMP, lossless=True),
    "IPTC in a JPEG": insert(
        JPEG, b"\xff\xc0", segment(0xED, b"Photoshop 3.0\08BIM\4\4\0\0" + len(IPTC).to_bytes(4, "big") + IPTC)
    ),
    "IPTC in a TIFF": encode_image(IMAGE, "TIFF", tiffinfo={33723: IPTC}),
    "a PNG's texts": with_png_texts(),
    "an overwritten name": with_an_overwritten_name(),
}


@pytest.mark.parametrize("data", CREDITED.values(), ids=CREDITED)
def test_credits_are_taken_from_any_place(data):
    _, bare = make_portable(data)
    assert (SECRET in data, SECRET in bare) == (True, False)
    assert CREDITS.items() <= dict(open_image(bare).getexif()).items()
    assert decode(bare) == decode(data)
