"""A model says first what it does not know, and which shipped model does."""

import warnings
from dataclasses import replace

import pytest
from PIL import Image

import nextscale
from nextscale.jobs.common.encoders.int8 import probe_images
from nextscale.jobs.common.media.images import decode
from nextscale.jobs.sample_data.scenes.sample import make_sample
from nextscale.model.inference.cautions import GarbledImage, check_prompt_words
from nextscale.pipelines.workspace.models.resolve import find_model

PHOTO = probe_images()[0]
"""Shades and colours that no scene has."""


@pytest.fixture(scope="module")
def scenes():
    return nextscale.load("scenes")


def said(call, *arguments, **options):
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always")
        call(*arguments, **options)
    return [one.message for one in caught]


@pytest.mark.parametrize(
    ("model", "prompt", "advice"),
    [
        (
            "scenes",
            "a white daisy among green leaves",
            "Try the shipped model flowers or flowers-v2 or unified-base, which knows these words",
        ),
        ("scenes", "A Hedgehog!", "Try the shipped model emoji, which knows these words"),
        (
            "scenes",
            "a sunflower",
            "Try the shipped model emoji or flowers or flowers-v2 or unified-base, which knows these words",
        ),
        (
            "scenes",
            "my dandelion among leaves",
            "Try the shipped model flowers or flowers-v2 or unified-base, which knows more of these words",
        ),
        (
            "flowers",
            "two red circles",
            "Try the shipped model scenes or builtin or scenes-v2, which knows these words",
        ),
        ("flowers", "a portrait of Napoleon", "See its model card for what it knows"),
        # `unified-base` has edited an abalone, but cannot generate one.
        ("scenes", "a red abalone", "It knows coloured shapes, in English"),
        ("scenes", "ein Haus", "It knows coloured shapes, in English"),
    ],
)
def test_a_prompt_that_another_shipped_model_knows_names_it(model, prompt, advice):
    (notice,) = check_prompt_words(find_model(model).trained, prompt)
    assert str(notice).endswith(advice)


def test_a_garbled_image_is_shown_beside_its_reconstruction(scenes):
    (notice,) = said(scenes.describe, PHOTO, max_text=1)
    assert isinstance(notice, GarbledImage)
    assert "flowers" in str(notice)
    assert notice.picture.size == (128, 64)


@pytest.mark.integration
def test_images_that_the_tokenizer_knows_raise_no_warning(scenes):
    images = [decode(make_sample(0, place, 64).png) for place in range(12)]
    assert not [notice for image in images for notice in said(scenes.describe, image, max_text=1)]


@pytest.mark.integration
def test_a_task_that_the_model_never_learnt_is_named(scenes):
    only_generates = nextscale.Model(replace(scenes.trained, families=["t2i"]))
    image, mask = decode(make_sample(0, 0, 64).png), Image.new("1", (64, 64), 1)
    assert "not trained to edit" in str(*said(only_generates.edit, image, "a red circle"))
    assert "not trained to describe" in str(*said(only_generates.describe, image, max_text=1))
    assert not said(only_generates.edit, image, "a red circle", mask=mask)
    assert not said(scenes.edit, image, "a red circle")
