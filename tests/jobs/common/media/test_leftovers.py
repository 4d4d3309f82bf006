"""A private export keeps nothing but the image, wherever a file holds other data."""

import io
import zlib

import numpy as np
import pytest
from PIL import Image

from nextscale.jobs.common.media.images import decode
from nextscale.jobs.common.media.leftovers import has_leftovers
from nextscale.jobs.common.media.portable import make_portable
from nextscale.model.images.colours import ADOBE_RGB_CURVE, ADOBE_RGB_PRIMARIES, display_profile
from nextscale.model.images.encoding import encode_image

SECRET = b"Private Name"
IMAGE = Image.merge("RGB", [Image.linear_gradient("L").rotate(turn) for turn in (0, 90, 0)]).resize((48, 32))


def exif(orientation):
    tags = Image.Exif()
    tags[315], tags[274] = SECRET.decode(), orientation
    tags.get_ifd(0x8825).update({1: "N", 2: (1.0, 2.0, 3.0)})
    return tags.tobytes()


def segment(marker, content):
    return bytes([0xFF, marker]) + (len(content) + 2).to_bytes(2, "big") + content


def png_chunk(name, content):
    return len(content).to_bytes(4, "big") + name + content + zlib.crc32(name + content).to_bytes(4, "big")


def insert(data, before, added):
    at = data.rindex(before)
    return data[:at] + added + data[at:]


def webp_with(chunk):
    body = encode_image(IMAGE, "WEBP", lossless=True)[8:] + chunk
    return b"RIFF" + len(body).to_bytes(4, "little") + body


JPEG, PNG = encode_image(IMAGE, "JPEG"), encode_image(IMAGE, "PNG")
TAGGED = encode_image(IMAGE, "JPEG", exif=exif(6))
PROGRESSIVE = encode_image(IMAGE, "JPEG", progressive=True)
XMP = segment(0xE1, b"http://ns.adobe.com/xap/1.0/\0" + SECRET)
MPO = encode_image(IMAGE, "MPO", save_all=True, append_images=[IMAGE], exif=exif(1))
FILES = {
    "a stray byte before EXIF": insert(TAGGED, b"\xff\xe1", b"\0"),
    "a stray byte before XMP": insert(JPEG, b"\xff\xc0", b"\0" + XMP),
    "a stray byte in a multi-picture file": MPO[:20] + b"\0" + MPO[20:],
    "text between segments": insert(JPEG, b"\xff\xc0", SECRET),
    "EXIF between scans": insert(PROGRESSIVE, b"\xff\xda", segment(0xE1, exif(1))),
    "a comment after the last scan": insert(JPEG, b"\xff\xd9", segment(0xFE, SECRET)),
    "a JFIF thumbnail": JPEG[:2] + segment(0xE0, JPEG[6:18] + b"\4\1" + SECRET) + JPEG[20:],
    "a long Adobe segment": insert(JPEG, b"\xff\xc0", segment(0xEE, b"Adobe\0d\0\0\0\0\1" + SECRET)),
    "a second JPEG": JPEG + TAGGED,
    "text after a PNG's pixels": PNG[:-12] + png_chunk(b"IDAT", SECRET) + PNG[-12:],
    "text in a PNG's last chunk": PNG[:-12] + png_chunk(b"IEND", SECRET),
    "a second image in a WebP": webp_with(b"VP8 " + len(SECRET).to_bytes(4, "little") + SECRET),
    "a trailer after a BMP": encode_image(IMAGE, "BMP") + SECRET,
}


@pytest.mark.parametrize("data", FILES.values(), ids=FILES)
def test_nothing_private_is_left_and_the_image_looks_the_same(data):
    assert SECRET in data
    assert has_leftovers(data)
    suffix, bare = make_portable(data, keep_credits=False)
    assert SECRET not in bare
    assert suffix == "bmp" or not has_leftovers(bare)
    assert set(Image.open(io.BytesIO(bare)).getexif()) <= {274}
    assert np.abs(np.asarray(decode(bare), int) - np.asarray(decode(data))).mean() < 2


@pytest.mark.parametrize(
    ("kind", "mode", "options"),
    [
        (
            "JPEG",
            "RGB",
            {"exif": exif(6), "icc_profile": display_profile(ADOBE_RGB_PRIMARIES, ADOBE_RGB_CURVE)},
        ),
        ("JPEG", "RGB", {"progressive": True, "restart_marker_blocks": 1, "comment": SECRET}),
        ("JPEG", "CMYK", {}),
        ("PNG", "P", {"transparency": 0}),
        ("WEBP", "RGBA", {"xmp": SECRET}),
        ("WEBP", "RGB", {"lossless": True}),
    ],
)
def test_an_ordinary_file_is_cleaned_without_encoding_it_again(kind, mode, options):
    data = encode_image(IMAGE.convert(mode), kind, **options)
    _, bare = make_portable(data + SECRET, keep_credits=False)
    assert SECRET not in bare
    assert data[-40 if kind != "WEBP" else 40 :][:20] in bare
