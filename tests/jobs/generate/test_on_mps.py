"""The shipped models on a simulated Apple GPU use only operators that MPS has, and give the CPU's results."""

from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest
import torch
from PIL import Image
from tests.autoencoders import save_autoencoder
from tests.model.pretend_mps import pretend_mps

import nextscale
from nextscale.model.exports.resolve import require_export
from nextscale.model.exports.shipped_models import shipped_models
from nextscale.model.tokenizer import ImageTokenizer, TokenizerConfig
from nextscale.model.tokenizer.autoencoder import config_for

pytestmark = pytest.mark.integration

IMAGE = Image.radial_gradient("L").convert("RGB").resize((60, 40))
MASK = Image.linear_gradient("L").resize(IMAGE.size)


def find_without_download(name, folder):
    """Find a shipped model, and replace a published autoencoder by a small one with random weights."""
    trained = require_export(name).trained
    config = TokenizerConfig.load(Path(trained.tokenizer))
    if not config.autoencoder:
        return trained
    save_autoencoder(folder / "vae")
    ImageTokenizer(config_for(str(folder / "vae"), config.codebook_size)).save_pretrained(
        folder / "tokenizer"
    )
    return replace(trained, tokenizer=str(folder / "tokenizer"))


def use_every_task(model):
    images = [
        *model.generate("a red circle", top_k=20, top_p=0.9),
        *model.edit(IMAGE, "Make the background black.", aspect="1:1"),
        *model.edit(IMAGE, "a star", mask=MASK),
    ]
    return [np.asarray(one, int) for one in images], model.describe(IMAGE, max_text=3)


@pytest.mark.parametrize("name", shipped_models())
def test_a_shipped_model_generates_edits_inpaints_and_describes_as_on_the_cpu(name, tmp_path):
    trained = find_without_download(name, tmp_path)
    expected_images, expected_text = use_every_task(nextscale.Model(trained, "cpu"))
    with pretend_mps() as problems:
        model = nextscale.Model(trained, "mps")
        images, text = use_every_task(model)
    assert not problems
    assert (model.device.type, model.transformer.lm_head.weight.dtype) == ("mps", torch.float32)
    assert text == expected_text
    for found, expected in zip(images, expected_images, strict=True):
        assert np.abs(found - expected).max() <= 1


@pytest.mark.parametrize("dtype", ["bfloat16", "float16"])
def test_half_precision_uses_only_what_mps_has(dtype):
    with pretend_mps() as problems:
        model = nextscale.load("builtin", device="mps", dtype=dtype)
        model.edit(IMAGE, "a star", mask=MASK, level="small", top_k=20, top_p=0.9)
    assert not problems
