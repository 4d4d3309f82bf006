"""Arrays and tensors as images, and diffusers' names of arguments."""

import numpy as np
import pytest
import torch
from PIL import Image

import nextscale
from nextscale.infra.errors import UserError
from nextscale.model.inference.inputs import read_image, read_mask
from nextscale.model.inference.options import checked

PIXELS = np.random.default_rng(0).integers(0, 256, (6, 8, 3), np.uint8)
CHANNELS_FIRST = torch.from_numpy(PIXELS).permute(2, 0, 1)


@pytest.mark.parametrize(
    "given",
    [
        PIXELS,
        PIXELS.astype(np.int64),
        PIXELS / 255,
        PIXELS[None],
        torch.from_numpy(PIXELS),
        CHANNELS_FIRST,
        (CHANNELS_FIRST / 127.5 - 1)[None].requires_grad_(),
    ],
)
def test_pixels_in_any_usual_form_are_the_same_image(given):
    assert np.array_equal(read_image(given), PIXELS)


@pytest.mark.parametrize(
    "given",
    [
        PIXELS.astype(float),
        PIXELS * np.nan,
        PIXELS.astype(int) + 9,
        np.stack([PIXELS] * 2),
        PIXELS[:0],
        np.zeros(3),
    ],
)
def test_anything_else_is_refused(given):
    with pytest.raises(UserError, match="Give"):
        read_image(given)


def test_a_mask_may_be_boolean():
    assert np.array_equal(read_mask(PIXELS[..., 0] > 99, Image.fromarray(PIXELS)), PIXELS[..., 0] > 99)


def test_diffusers_names_mean_ours():
    theirs = {
        "guidance_scale": 3,
        "image_guidance_scale": 2,
        "num_images_per_prompt": 2,
        "width": 96,
        "height": 64,
    }
    ours = {"guidance": 3, "image_guidance": 2, "n": 2, "aspect": "96:64", "seed": 7}
    assert checked(theirs | {"generator": torch.Generator().manual_seed(7)}) == checked(ours)
    with pytest.raises(UserError, match="same as `guidance`"):
        checked({"guidance": 2, "guidance_scale": 3})
    with pytest.raises(UserError, match="one step per scale"):
        checked({"num_inference_steps": 20})


@pytest.mark.integration
def test_an_edit_takes_them_too():
    model = nextscale.load("builtin")
    (image,), mask = model.generate("a red circle"), np.tri(64, dtype=bool)
    theirs = model.edit(prompt="a blue circle", image=np.asarray(image), mask_image=mask, guidance_scale=3)
    assert theirs == model.edit(image, "a blue circle", mask=Image.fromarray(mask), guidance=3) != [image]
