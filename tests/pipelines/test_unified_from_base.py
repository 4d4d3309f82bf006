"""On a CPU, the recipe `unified` continues the shipped base model, with its real autoencoder."""

import numpy as np
import pytest
import torch
from PIL import Image
from tests.published import SD_VAE
from tests.unified_inputs import STAGES

import nextscale

pytestmark = [pytest.mark.usefixtures("ray_session"), pytest.mark.filterwarnings("ignore:.*not trained on")]

CAPTIONS = {"青い海": (20, 60, 200), "жёлтое поле": (230, 200, 30)}
"""Captions in scripts that the base has never seen, each with the colour of its photos."""


def write_photos(folder, numbers):
    folder.mkdir(exist_ok=True)
    for caption, colour in CAPTIONS.items():
        for number in numbers:
            noise = np.random.default_rng([number, *colour]).integers(256, size=(24, 24, 3), dtype=np.uint8)
            texture, name = Image.fromarray(noise).resize((144, 144)), f"{number}-{colour[0]}"
            Image.blend(Image.new("RGB", (144, 144), colour), texture, 0.3).save(folder / f"{name}.png")
            (folder / f"{name}.txt").write_text(caption, "utf-8")


def measure_colour_error(model):
    """Return the largest difference between a caption's colour and the mean colour of its generated image."""
    images = [model.generate(caption, seed=0, temperature=0)[0] for caption in CAPTIONS]
    return np.abs([np.mean(image, axis=(0, 1)) for image in images] - np.array([*CAPTIONS.values()])).max()


def test_the_base_learns_new_scripts_and_new_photos_leave_its_tokenizer_alone(published, tmp_path):
    published(SD_VAE)
    write_photos(tmp_path / "photos", range(3))
    overrides = {
        "sources.t2i.uri": str(tmp_path / "photos"),
        "vlm": {"kind": "source"},
        "reinforcement": None,
    }
    overrides |= {"curation.t2i.main_subject": None, "curation.t2i.filters.min_sharpness": 0}
    overrides |= {"curation.understanding": None, "family_evaluation": None, "evaluation.stages": []}
    for stage in STAGES:
        own = {"steps": 20, "warmup_steps": 2, "workers": 1, "packs_per_step": 1, "packing.max_tokens": 850}
        own |= {"packing.held_out": 0, "packing.min_held_out": 0}
        overrides |= {f"stages.{stage}.{key}": value for key, value in own.items()}
    project = nextscale.Project("unified", tmp_path / "home", overrides)
    project.build("training/pretrain_large,tokenizer/decoder")

    base, trained = nextscale.load("unified-base"), nextscale.load(home=tmp_path / "home")
    assert torch.equal(base.tokenizer.codebook(), trained.tokenizer.codebook())
    assert measure_colour_error(trained) < 70 < measure_colour_error(base)

    tokenizer, latents = project.folders("tokenizer/joint"), set(tmp_path.glob("home/cache/latents*/*/*"))
    write_photos(tmp_path / "photos", [3])
    project.build("tokens/t2i")
    assert project.folders("tokenizer/joint") == tokenizer
    assert len(set(tmp_path.glob("home/cache/latents*/*/*")) - latents) == len(CAPTIONS)
