"""The signatures by which packing recognises copies of an image."""

import io

import numpy as np
import pytest
from PIL import Image, ImageDraw
from tests.copied_images import COPIES, make_image

from nextscale.jobs.common.media.signatures import are_copies, sign_image


def is_copy(one, other):
    return bool(are_copies(*(np.frombuffer(sign_image(each), np.uint8)[None] for each in (one, other)))[0])


def draw_page(seed):
    page, rng = Image.new("RGB", (300, 400), "white"), np.random.default_rng(seed)
    for y in range(30, 370, 16):
        words = ("".join(rng.choice(list("aehilmnorst"), size)) for size in rng.integers(2, 9, 8))
        ImageDraw.Draw(page).text((25, y), " ".join(words), "black")
    return page


def draw_disc(colour):
    image = Image.new("RGB", (128, 128), "white")
    ImageDraw.Draw(image).ellipse((10, 20, 60, 70), colour)
    return image


@pytest.mark.parametrize("kind", COPIES)
def test_a_copy_is_recognised_and_another_image_is_not(kind):
    for seed in range(20):
        copy = Image.open(io.BytesIO(COPIES[kind](make_image(seed))))
        assert is_copy(make_image(seed), copy)
        assert not is_copy(make_image(seed + 1), copy)


def test_pages_with_one_layout_and_shapes_in_other_colours_are_no_copies():
    assert not any(is_copy(draw_page(0), draw_page(seed)) for seed in range(1, 20))
    assert not is_copy(draw_disc("red"), draw_disc("blue"))


def test_symmetric_products_on_a_plain_background_are_no_copies():
    rng, signatures = np.random.default_rng(0), []
    for widths in rng.integers(18, 42, (120, 8)):
        side = list(zip(widths, np.linspace(15, 113, 8), strict=True))
        image = Image.new("RGB", (128, 128), "white")
        outline = [(63.5 - x, y) for x, y in side] + [(63.5 + x, y) for x, y in side[::-1]]
        ImageDraw.Draw(image).polygon(outline, "grey")
        signatures.append(np.frombuffer(sign_image(image), np.uint8))
    ones, others = (np.array(signatures)[rows] for rows in np.triu_indices(len(signatures), 1))
    assert are_copies(ones, others).sum() <= 1


def test_a_blank_frame_has_no_signature_so_it_links_no_videos():
    assert sign_image(Image.new("RGB", (64, 64), "black")) is None


def test_the_computation_does_not_change_because_signatures_are_stored():
    image = Image.fromarray(np.random.default_rng(0).integers(0, 256, (32, 32, 3), np.uint8))
    assert sign_image(image).hex() == (
        "134f735223763a4bb18d7515a333a7d0936a835e659c238f59a91367176623cb7c7f92767a748578"
        "878070717f7b7e6e86837585716e947c8b8885718e83828568857f7a8187809079718b7f7a837b82"
    )
