"""A decoded image is independent of its file, and an image that fails later costs only itself."""

import errno
import io

import numpy as np
import pytest
from common.vlm.questions import GOOD, picture, question
from common.vlm.server import VlmServer
from heic_files import heic
from PIL import Image

from nextscale.infra.files.full_disk import DiskFullError
from nextscale.jobs.common.charts.previews import load_preview
from nextscale.jobs.common.charts.sheets import contact_sheet
from nextscale.jobs.common.media.images import DecodeError, decode, decode_covering, decode_reduced
from nextscale.jobs.common.vlm.open import open_vlm

RED, BLUE = (Image.new("RGB", (128, 64), colour) for colour in ("red", "blue"))
DECODERS = [decode, lambda data: decode_reduced(data, 128)[0], lambda data: decode_covering(data, 64)]


def save_frames(kind):
    if kind == "HEIC":
        return heic(RED, is_burst=True)
    RED.copy().save(buffer := io.BytesIO(), kind, save_all=True, append_images=[BLUE.copy()])
    return buffer.getvalue()


@pytest.mark.parametrize("decoder", DECODERS)
@pytest.mark.parametrize("kind", ["HEIC", "MPO", "TIFF"])
def test_the_first_of_several_images_can_be_shrunk_in_place(kind, decoder):
    data = save_frames(kind)
    assert Image.open(io.BytesIO(data)).n_frames > 1
    image = decoder(data)
    image.thumbnail((32, 32))
    assert np.asarray(image).shape == (16, 32, 3)
    assert image.getpixel((9, 9)) == pytest.approx((255, 0, 0), abs=4)
    assert not hasattr(image, "n_frames")


@pytest.mark.parametrize("kind", ["GIF", "WEBP", "PNG", "AVIF"])
def test_an_animation_is_refused_with_a_reason(kind):
    with pytest.raises(DecodeError, match="animated"):
        decode(save_frames(kind))


@pytest.mark.parametrize("step", ["thumbnail", "save"])
def test_a_failure_while_building_a_request_costs_only_its_question(step, monkeypatch):
    asked = [question(0, picture(width=47)), question(1), question(2, save_frames("HEIC"))]
    original = getattr(Image.Image, step)

    def fail_for_one(image, *arguments, **options):
        if image.width == 47:
            raise RuntimeError("a fault in the library")
        return original(image, *arguments, **options)

    monkeypatch.setattr(Image.Image, step, fail_for_one)
    with VlmServer(lambda _: GOOD) as server:
        replies = list(open_vlm(server.settings(max_side=64), None).ask(asked))
    assert [one.problem for one in replies] == ["no_answer", None, None]


def test_a_preview_shows_a_tile_for_an_image_that_fails():
    assert load_preview(picture("blue")).getpixel((0, 0)) == (0, 0, 255)
    assert load_preview(picture("blue")[:60]).size == (128, 128)
    assert load_preview(picture(), lambda data: decode(data).resize((0, 9))).size == (128, 128)


@pytest.mark.parametrize(
    ("error", "raised"),
    [
        (MemoryError(), MemoryError),
        (OSError(errno.ENOMEM, "no memory"), OSError),
        (OSError(errno.ENOSPC, "No space left on device"), DiskFullError),
    ],
)
def test_a_lack_of_memory_or_disk_space_is_not_blamed_on_an_image(error, raised):
    def fail(_data):
        raise error

    with pytest.raises(raised):
        load_preview(picture(), fail)


@pytest.mark.parametrize("size", [(2000, 3), (3, 2000)])
def test_a_thin_strip_fits_on_a_sheet(size):
    assert decode(contact_sheet([Image.new("RGB", size), RED], ["strip", "red"])).width > 256
