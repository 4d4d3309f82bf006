"""Images of another shape than their level's: padded on a plain background, cropped otherwise."""

import numpy as np
import pytest
from PIL import Image, ImageOps

from nextscale.jobs.common.media.images import fit
from nextscale.model.images.resizing import fit_to
from nextscale.model.levels import Level

(PADDED,), (CROPPED,) = (Level(schedule=[1, 4], cell=8, pad=pad).schedules() for pad in (True, False))


@pytest.mark.parametrize("background", ["white", "black", "teal"])
@pytest.mark.parametrize("is_tall", [False, True])
def test_an_object_on_a_plain_background_keeps_its_ends(background, is_tall):
    pencil = Image.new("RGB", (120, 24), "yellow")
    pencil.paste("red", (0, 0, 24, 24))
    image = ImageOps.expand(pencil, 4, background)
    image = image.transpose(Image.Transpose.TRANSPOSE) if is_tall else image

    def has_tip(schedule):
        return (np.abs(np.asarray(fit_to(image, schedule), int) - (255, 0, 0)).max(axis=-1) < 20).any()

    assert has_tip(PADDED)
    assert not has_tip(CROPPED)
    assert fit_to(image, PADDED).getpixel((0, 0)) == image.getpixel((0, 0))


def test_a_photo_is_cropped_even_under_a_plain_sky():
    pixels = np.random.default_rng(0).integers(256, size=(30, 40, 3), dtype=np.uint8)
    pixels[:15] = 255
    photo = Image.fromarray(pixels)
    assert fit_to(photo, PADDED) == fit(photo, 32, 32)


@pytest.mark.parametrize("size", [(1, 1), (1, 500), (500, 1), (33, 31)])
def test_any_shape_gets_the_size_of_the_schedule(size):
    assert fit_to(Image.new("RGB", size), PADDED).size == (32, 32)
