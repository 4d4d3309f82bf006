import random

import numpy as np
import pytest
from heic_files import heic
from PIL import Image

from nextscale.jobs.common.media.images import DecodeError, decode, decode_reduced, picture_format
from nextscale.jobs.common.media.portable import make_portable

IMAGE = Image.frombytes("RGB", (4, 3), random.Random(0).randbytes(36)).resize((120, 90), Image.BICUBIC)


@pytest.fixture(scope="module")
def data():
    return heic(IMAGE)


def distance(one, other):
    return np.abs(np.asarray(one, float) - np.asarray(other, float)).mean()


@pytest.mark.parametrize("turns", [0, 1, 3])
def test_a_grid_is_assembled_and_turned_once(turns):
    data, upright = heic(IMAGE, turns), IMAGE.rotate(90 * turns, expand=True)
    image, *size = decode_reduced(data, 256)
    assert (tuple(size), picture_format(data)) == (upright.size, "heic")
    assert distance(image, upright) < 4 < distance(image.rotate(180), upright)


def test_an_export_is_an_upright_jpeg_without_exif():
    suffix, exported = make_portable(heic(IMAGE, 1))
    assert (suffix, b"Exif" in exported) == ("jpg", False)
    assert distance(decode(exported), IMAGE.rotate(90, expand=True)) < 4


@pytest.mark.parametrize(("turns", "orientation"), [(0, 6), (1, 1), (1, 3)])
def test_only_the_box_turns_the_image_whatever_exif_says(turns, orientation):
    image = decode(heic(IMAGE, turns, orientation=orientation))
    assert distance(image, IMAGE.rotate(90 * turns, expand=True)) < 4


def test_display_p3_becomes_srgb():
    orange = Image.new("RGB", (64, 64), (200, 100, 50))
    plain, wide = (decode(heic(orange, primaries=code)).getpixel((9, 9)) for code in (1, 12))
    assert plain == pytest.approx((200, 100, 50), abs=3)
    assert wide == pytest.approx((215, 93, 31), abs=4)


def test_the_size_is_checked_before_any_tile_is_decoded(data):
    start = data.index(b"mdat") + 60
    with pytest.raises(DecodeError, match="too_many_pixels"):
        decode(data[:start] + bytes(len(data) - start), 120 * 90 - 1)


@pytest.mark.parametrize("share", [0.02, 0.7])
def test_a_part_of_a_file_is_refused(data, share):
    with pytest.raises(DecodeError, match=r"truncated|corrupt"):
        decode(data[: int(share * len(data))])
