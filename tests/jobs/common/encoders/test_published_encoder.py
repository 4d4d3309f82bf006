"""Published encoders embed as transformers does, and a tokenizer takes its semantic branch from them."""

import json
from dataclasses import replace

import numpy as np
import pytest
import torch
from PIL import Image
from tests.model.pretend_cuda import pretend_cuda
from tests.platforms import needs_x86
from tests.published import DINOV2, SIGLIP
from tiny_encoders import FAMILIES, publish_encoder
from torch.nn.functional import normalize

from nextscale.jobs.common.encoders.transformers_encoder import PublishedEncoder
from nextscale.jobs.common.media.images import fit
from nextscale.jobs.common.runtime.batch_runner import Runner
from nextscale.jobs.curate.pictures.thresholds import thresholds_of
from nextscale.model.encoder_config import read_encoder_config
from nextscale.model.tokenizer import ImageTokenizer, TokenizerConfig
from nextscale.model.tokenizer.teacher_size import adapt_to_encoder
from nextscale.model.tokenizer.vision import frozen_teacher, load_vision_tower
from nextscale.model.tokenizer.warm_start import take_pixel_branch

TINY = TokenizerConfig.preset("tiny")


def noise(width, height):
    pixels = np.random.default_rng([width, height]).integers(256, size=(5, 5, 3), dtype=np.uint8)
    return Image.fromarray(pixels).resize((width, height))


IMAGES = [noise(*size) for size in ((90, 40), (33, 70), (28, 28), (1, 1), (3, 3), (50, 3))]


@pytest.fixture(scope="module")
def tiny(tmp_path_factory):
    """By family: the folder, then what `publish_encoder` returns."""
    folders = {family: tmp_path_factory.mktemp(family) for family in FAMILIES}
    return {family: (str(folder), *publish_encoder(folder, family)) for family, folder in folders.items()}


@pytest.mark.parametrize("family", FAMILIES)
@torch.no_grad()
def test_images_are_embedded_as_by_transformers(tiny, family):
    folder, model, processor, *_ = tiny[family]
    features = getattr(model, "get_image_features", model)
    expected = normalize(features(**processor(images=IMAGES, return_tensors="pt")).pooler_output)
    torch.testing.assert_close(PublishedEncoder(folder).images(iter(IMAGES)), expected)


def test_cropping_instead_would_give_another_embedding(tiny):
    whole, cropped = PublishedEncoder(tiny["siglip"][0]).images([IMAGES[0], fit(IMAGES[0], 28, 28)])
    assert whole @ cropped < 0.999


@pytest.mark.parametrize("family", ["siglip", "naflex", "clip"])
@torch.no_grad()
def test_texts_are_in_lower_case_and_padded_as_in_training(tiny, family):
    folder, model, _, tokenizer = tiny[family]
    texts, options = (
        ["a cab", "too long " * 9],
        {"max_length": 16, "truncation": True, "return_tensors": "pt"},
    )
    ids = tokenizer(texts, padding="max_length", **options)["input_ids"]
    expected = normalize(model.get_text_features(input_ids=ids).pooler_output)
    encoder = PublishedEncoder(folder)
    torch.testing.assert_close(encoder.texts(["A CAB", texts[1]]), expected)
    assert encoder.scale == pytest.approx(model.logit_scale.exp().item())
    if family != "clip":
        unpadded = model.get_text_features(input_ids=tokenizer(texts[:1], **options)["input_ids"])
        assert not torch.allclose(normalize(unpadded.pooler_output), expected[:1], atol=1e-3)


def test_a_thin_line_is_cropped_before_it_is_enlarged(tiny):
    """Scaled first, it would have 28 x 56 million pixels."""
    folder, line = tiny["clip"][0], Image.new("RGB", (2_000_000, 1), "red")
    line.paste("blue", (999_000, 0, 1_001_000, 1))
    found, blue = PublishedEncoder(folder).images([line, Image.new("RGB", (28, 28), "blue")])
    torch.testing.assert_close(found, blue)


@pytest.mark.parametrize("family", ["siglip", "dinov2"])
@needs_x86
def test_int8_is_close_but_not_equal(tiny, family):
    full, int8 = (PublishedEncoder(tiny[family][0], int8=one).images(IMAGES) for one in (False, True))
    assert (full * int8).sum(dim=1).min() > 0.995
    assert not torch.allclose(full, int8, atol=1e-5)


@pytest.mark.parametrize("family", ["naflex", "clip"])
def test_a_gpu_gives_the_same(tiny, family):
    expected = PublishedEncoder(tiny[family][0]).images(IMAGES)
    with pretend_cuda():
        found = PublishedEncoder(tiny[family][0], Runner("cuda")).images(IMAGES)
    assert found.device.type == "cpu"
    assert (found * expected).sum(dim=1).min() > 0.995


@pytest.mark.parametrize(
    ("config", "words"),
    [('{"model_type": "vit"}', "is a 'vit' model, not SigLIP"), ("[", "cannot read"), ("[]", "cannot read")],
)
def test_other_models_are_refused(tmp_path, config, words):
    (tmp_path / "config.json").write_text(config)
    with pytest.raises(ValueError, match=words):
        read_encoder_config(tmp_path)


# As the tokenizer's teacher ---------------------------------------------------------------------


@pytest.mark.parametrize("family", ["siglip", "naflex", "clip", "dinov2", "dinov2-giant"])
@torch.no_grad()
def test_the_teacher_gives_the_states_of_transformers_for_each_cell(tiny, family, tmp_path):
    folder, model, processor, *_ = tiny[family]
    patch, cells = (8, 3) if family == "naflex" else (14, 2)
    tokenizer = ImageTokenizer(
        adapt_to_encoder(replace(TINY, vision_patch=patch), read_encoder_config(folder))
    )
    load_vision_tower(tokenizer.semantic_encoder, folder)
    tokenizer.save_pretrained(tmp_path)
    loaded = ImageTokenizer.from_pretrained(tmp_path)
    assert loaded.config == tokenizer.config

    image = noise(patch * cells, patch * cells)
    options = {"max_num_patches": 9} if family == "naflex" else {}
    inputs = processor(images=[image], do_resize=False, return_tensors="pt", **options)
    vision = getattr(model, "vision_model", model)
    expected = vision(**inputs).last_hidden_state[:, -cells * cells :]
    if family == "clip":
        expected = model.visual_projection(vision.post_layernorm(expected))
    pixels = torch.tensor(np.asarray(image)).permute(2, 0, 1)[None] / 127.5 - 1
    found = frozen_teacher(loaded.semantic_encoder, folder)(pixels)
    torch.testing.assert_close(found, expected, atol=1e-4, rtol=1e-4)


@pytest.mark.parametrize("family", ["siglip", "naflex", "clip", "dinov2"])
def test_patches_of_another_size_follow_the_grid_and_every_weight_learns(tiny, family):
    folder = tiny[family][0]
    tokenizer = ImageTokenizer(adapt_to_encoder(TINY, read_encoder_config(folder)))
    take_pixel_branch(tokenizer, ImageTokenizer(TINY.pixel_branch()))
    images = torch.rand(1, 3, 32, 128)  # 9 patches of 14 pixels would fit into a row
    features = tokenizer.features(images)
    assert features.shape[2:] == (2, 8)
    decoded = tokenizer.semantic_decoder(features[:, : TINY.semantic_width])
    assert decoded.shape == frozen_teacher(tokenizer.semantic_encoder, folder)(images).shape
    decoded.sum().backward()
    assert all(weight.grad is not None for weight in tokenizer.semantic_encoder.parameters())


def test_a_preset_that_describes_the_encoder_stays_as_it_is(tmp_path):
    sizes = {
        "hidden_size": 1152,
        "intermediate_size": 4304,
        "num_hidden_layers": 27,
        "num_attention_heads": 16,
    }
    (tmp_path / "config.json").write_text(json.dumps({"model_type": "siglip2", "vision_config": sizes}))
    paper, encoder = TokenizerConfig.preset("nextflow"), read_encoder_config(tmp_path)
    assert adapt_to_encoder(paper, encoder) == paper
    assert adapt_to_encoder(replace(paper, vision_width=8, vision_layers=1), encoder) == paper


def test_an_encoder_with_registers_is_no_teacher(tiny):
    with pytest.raises(ValueError, match="has registers"):
        adapt_to_encoder(TINY, read_encoder_config(tiny["dinov2-registers"][0]))


# Published weights ------------------------------------------------------------------------------


@torch.no_grad()
def test_siglip_reads_the_colour_of_a_wide_image(published):
    encoder = PublishedEncoder(published(SIGLIP))
    image = Image.new("RGB", (300, 60), "red")
    image.paste("white", (115, 0, 185, 60))  # all that a crop would leave
    red, white = encoder.texts(["Red and white stripes", "a blank white page"]) @ encoder.images([image])[0]
    assert red > white
    assert thresholds_of(encoder.config.variant).is_measured


def test_dinov2_tells_a_copy_from_another_image_by_its_own_threshold(published):
    encoder = PublishedEncoder(published(DINOV2))
    fractal = Image.effect_mandelbrot((256, 256), (-2, -1.2, 1, 1.2), 40).convert("RGB")
    original, copy, other = encoder.images([fractal, fractal.resize((240, 240)), IMAGES[0]])
    thresholds = thresholds_of(encoder.config.variant)
    assert thresholds.is_measured
    assert original @ other < thresholds.subject < thresholds.copy < original @ copy
    with pytest.raises(ValueError, match="embeds only images"):
        encoder.texts(["a fractal"])
