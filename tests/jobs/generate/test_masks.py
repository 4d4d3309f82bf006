"""Masks and images as people save them mean what they look like."""

import io

import numpy as np
import pytest
from PIL import Image

from nextscale.infra.errors import UserError
from nextscale.infra.notices import Notice
from nextscale.model.inference.inputs import read_image, read_mask
from nextscale.model.inference.mask_prompts import guess_kind
from nextscale.model.inference.outputs import with_pictures

PHOTO = Image.fromarray(np.random.default_rng(0).integers(0, 256, (32, 48, 3), np.uint8))
WANTED = np.zeros((32, 48), bool)
WANTED[8:24, 32:] = True
GREY = Image.fromarray(WANTED).convert("L")
HOLE = Image.fromarray(~WANTED).convert("L")


def saved(image, kind="PNG", **options):
    buffer = io.BytesIO()
    image.save(buffer, kind, **options)
    return buffer.getvalue()


def with_alpha(image, alpha):
    image = Image.new("RGB", alpha.size, image) if isinstance(image, str) else image.convert("RGB")
    image.putalpha(alpha)
    return image


def palette(*colours, **options):
    image = Image.frombytes("P", GREY.size, WANTED.astype(np.uint8).tobytes())
    image.putpalette([value for colour in colours for value in colour])
    return saved(image, **options)


def turned(image):
    exif = Image.Exif()
    exif[0x0112] = 6
    return saved(image.transpose(Image.Transpose.ROTATE_90), exif=exif)


MASKS = {
    "1 bit": saved(Image.fromarray(WANTED)),
    "16 bits": saved(Image.fromarray(WANTED.astype(np.uint16) * 65535)),
    "JPEG": saved(GREY.convert("RGB"), "JPEG", quality=30),
    "palette": palette((0, 0, 0), (255, 255, 255)),
    "dark colour of a palette": palette((0, 0, 0), (128, 0, 0)),
    "palette with transparency": palette((255, 255, 255), (255, 255, 255), transparency=0),
    "labels 0 and 1": saved(Image.fromarray(WANTED.astype(np.uint8))),
    "opaque alpha": saved(GREY.convert("RGBA")),
    "white on transparent white": saved(with_alpha("white", GREY)),
    "white on transparent black": saved(with_alpha(GREY, GREY).convert("LA")),
    "erased from black": saved(with_alpha("black", HOLE)),
    "erased from the image": saved(with_alpha(PHOTO, HOLE)),
    "larger": saved(GREY.resize((144, 96), Image.Resampling.BICUBIC)),
    "smaller": saved(GREY.resize((6, 4), Image.Resampling.NEAREST)),
    "EXIF": turned(GREY),
}


@pytest.mark.filterwarnings("error")
@pytest.mark.parametrize("name", MASKS)
def test_every_form_selects_the_same_pixels(name):
    for mask in (MASKS[name], Image.open(io.BytesIO(MASKS[name]))):
        assert np.array_equal(read_mask(mask, PHOTO), WANTED)


def test_on_a_white_image_strokes_differ_from_a_hole():
    white = Image.new("RGB", GREY.size, "white")
    for alpha in (GREY, HOLE):
        assert np.array_equal(read_mask(with_alpha(white, alpha), white), WANTED)


def test_a_mask_of_another_shape_is_named_and_an_empty_one_refused():
    with pytest.warns(Notice, match="32x48 is stretched to the image's 48x32"):
        read_mask(GREY.transpose(Image.Transpose.ROTATE_90), PHOTO)
    with pytest.raises(UserError, match="mask: no part of it is white"):
        read_mask(Image.new("L", PHOTO.size), PHOTO)


def test_an_opened_image_is_turned_upright_and_left_as_it_is():
    opened = Image.open(io.BytesIO(turned(PHOTO)))
    assert read_image(opened).tobytes() == PHOTO.tobytes()
    assert opened.size == (32, 48)
    assert "exif" in opened.info


@pytest.mark.parametrize(
    ("prompt", "kind"),
    [
        ("Make it blue.", "instruction"),
        ("please remove the star", "instruction"),
        ("like this: <image>", "instruction"),
        ("a blue star", "region"),
        ("place of worship", "region"),
        ("a red circle left of a blue star", "image"),
        ("", "image"),
    ],
)
def test_the_kind_of_a_prompt_is_guessed(prompt, kind):
    assert guess_kind([with_pictures(prompt, [PHOTO])], Image.fromarray(WANTED)) == kind
