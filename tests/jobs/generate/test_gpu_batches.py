"""A GPU's batches follow its free memory, and its default dtype follows its tensor cores."""

from __future__ import annotations

import warnings
from dataclasses import replace

import numpy as np
import pytest
import torch
from tests.jobs.support import LEVEL, NARROW_MODEL, publish_tokenizer, publish_transformer
from tests.model.pretend_gpu import pretend_gpu

from nextscale import UserError
from nextscale.infra.config.inference import Inference
from nextscale.infra.notices import Notice
from nextscale.jobs.generate.generator import load_generator
from nextscale.model.inference.batch_size import (
    MAX_IMAGES,
    choose_gpu_batch,
    estimate_batch_bytes,
    merge_units,
)
from nextscale.model.inference.generator import Ask
from nextscale.model.inference.outputs import images
from nextscale.model.inference.overflow import convert_to_fp32
from nextscale.model.inference.settings import Sampling
from nextscale.model.scales import nearest, square, table14
from nextscale.model.transformer.config import TransformerConfig
from nextscale.model.transformer.generation.generate import generate
from nextscale.model.transformer.generation.replay import release_generation
from nextscale.model.transformer.generation.writer import Request
from nextscale.model.transformer.model import NextScaleTransformer
from nextscale.model.transformer.sequence.layout import TextPart

GIB = 2**30
T4 = {"name": "Tesla T4", "capability": (7, 5)}
EXACT = Inference(precision="fp32")
SAMPLING = Sampling()


@pytest.fixture(scope="module")
def models(tmp_path_factory):
    torch.manual_seed(0)
    folder = tmp_path_factory.mktemp("models")
    transformer = publish_transformer(folder / "transformer", model=NARROW_MODEL)
    return transformer, publish_tokenizer(folder / "tokenizer")


def load(models, **options):
    return load_generator(*models, LEVEL, "builtin", **options)


def ask_for(generator, count):
    contexts = (generator.context(Ask("a red star " * (1 + seed % 3))) for seed in range(count))
    return [generator.request(context, seed, "picture", 0, 1) for seed, context in enumerate(contexts)]


def pixels(written):
    return np.array([images(parts)[0] for parts in written], int)


def test_a_large_model_gets_as_many_images_as_its_card_has_room_for():
    sizes = {"text_vocabulary": 152_064, "codebook_size": 32_768, "codebook_width": 40, "end_id": 0}
    large, schedule = TransformerConfig.preset("7b", **sizes), nearest(table14(18), 1, 1)
    found = [choose_gpu_batch(free * GIB, large, torch.bfloat16, schedule, 2) for free in (0, 7, 23, 63)]
    assert 1 == found[0] < found[1] < found[2] < found[3]
    assert found[1] <= 4  # as many as are known to fit beside the weights in 24 GiB
    assert choose_gpu_batch(23 * GIB, large, torch.float32, schedule, 2) < found[2]
    small = TransformerConfig.preset("tiny", **sizes | {"codebook_size": 512})
    assert choose_gpu_batch(14 * GIB, small, torch.float16, square([1, 2, 4, 16], 8), 2) == MAX_IMAGES


@pytest.mark.parametrize(
    "changes", [{}, {"passes": 2, "extra_inputs": ("position", "neighbours", "source", "prompt")}], ids=str
)
def test_the_estimate_is_above_the_peak_but_not_twice_as_high(changes):
    sizes = {"hidden": 64, "layers": 2, "heads": 2, "kv_heads": 2, "intermediate": 128}
    config = TransformerConfig(
        **sizes, text_vocabulary=9, codebook_size=64, codebook_width=4, end_id=0, **changes
    )
    schedule = square([1, 12], 8)
    requests = [Request(seed=0, context=[TextPart([1] * 40, False)], schedule=schedule) for _ in range(4)]
    with pretend_gpu() as gpu:
        model = NextScaleTransformer(config).to("cuda")
        weights = gpu.allocated
        generate(model, requests)
    peak = gpu.reserved - weights
    assert peak < estimate_batch_bytes(4, config, torch.float32, schedule, 2, context=40) < 2 * peak


def test_units_are_merged_up_to_a_size_but_never_divided():
    assert list(merge_units([3, 4, 9, 1, 1], int, 8)) == [[3, 4], [9], [1, 1]]
    assert list(merge_units([3, 4], int, None)) == [[3], [4]]


def test_a_seed_names_the_same_image_in_a_gpus_batch_as_alone_on_a_cpu(models):
    on_cpu = load(models)
    assert on_cpu.choose_batch(SAMPLING) is None
    expected = pixels(on_cpu.complete_each(ask_for(on_cpu, 4), SAMPLING))
    with pretend_gpu() as gpu:
        generator = load(models, inference=EXACT)
        gpu.waits.clear()
        found = pixels(generator.complete_each(ask_for(generator, 4), SAMPLING))
    assert np.abs(found - expected).max() <= 1 < np.abs(found[0] - expected[3]).max()
    # The CPU waits for the check of the logits, the codes, two checks of the decoder, and the pixels.
    assert gpu.waits.total() == 5


def test_a_gpu_halves_a_batch_once_and_names_the_fix_if_one_image_does_not_fit(models):
    with pretend_gpu() as gpu:
        generator = load(models, inference=EXACT)
        requests, weights = ask_for(generator, 6), gpu.allocated
        torch.cuda.empty_cache()
        expected = [part.targets for (part,) in generator.sample_tokens(requests, SAMPLING)]
        release_generation(generator.transformer)
        roomy, gpu.memory = generator.choose_batch(SAMPLING), (weights + 2 * gpu.reserved) // 3
        torch.cuda.empty_cache()
        assert generator.choose_batch(SAMPLING) < 6 < roomy
        with pytest.warns(Notice, match="trying 3 at a time"):
            found = [part.targets for (part,) in generator.sample_tokens(requests, SAMPLING)]
        with warnings.catch_warnings(action="error"):
            replace(generator, where="a copy").sample_tokens(requests, SAMPLING)
        gpu.memory = weights + 1000
        with pytest.raises(UserError, match=r"not enough memory to generate one sample\. Set `skipped"):
            generator.complete(requests, SAMPLING, "")
    assert np.array_equal(found, expected)


@pytest.mark.parametrize(
    ("capability", "inference", "dtype"),
    [
        ((8, 0), None, torch.bfloat16),
        ((7, 5), None, torch.float16),
        ((6, 1), None, torch.float32),
        ((7, 5), EXACT, torch.float32),
        ((8, 0), EXACT, torch.float32),
    ],
    ids=str,
)
def test_the_default_dtype_follows_the_card_and_the_recipe(models, capability, inference, dtype):
    with pretend_gpu(capability=capability):
        assert load(models, inference=inference).transformer.lm_head.weight.dtype == dtype


def scale_feed_forward(model, factor):
    """Make the inner activations of a feed-forward network large."""
    feed_forward = model.model.layers[0].mlp
    feed_forward.gate_proj.weight.data *= 2**10
    feed_forward.up_proj.weight.data *= factor
    feed_forward.down_proj.weight.data /= 2**10


def test_an_overflow_falls_back_to_fp32_unless_fp16_was_asked_for(models):
    with pretend_gpu(**T4):
        default, asked, reference = (load(models, dtype=dtype) for dtype in (None, "float16", "float16"))
        requests = ask_for(default, 2)
        with warnings.catch_warnings(action="error"):
            default.complete(requests, SAMPLING, "")
        for generator in (default, asked, reference):
            scale_feed_forward(generator.transformer, 2**14)
        with pytest.warns(Notice, match="overflows in float16, so it now uses float32"):
            found = pixels(default.complete(requests, SAMPLING, ""))
        with pytest.raises(UserError, match="dtype: the model overflows in float16"):
            asked.complete(requests, SAMPLING, "")
        reference.transformer.float()
        assert np.array_equal(found, pixels(reference.complete(requests, SAMPLING, "")))
        default.transformer.model.norm.weight.data.fill_(torch.nan)
        with pytest.raises(UserError, match="has training diverged"):
            default.complete(requests, SAMPLING, "")


def test_a_model_that_does_not_fit_in_fp32_stays_whole_in_fp16(models):
    with pretend_gpu(**T4) as gpu:
        model = load(models).transformer
        gpu.memory = gpu.allocated + sum(weight.nbytes for weight in model.parameters()) * 9 // 10
        with pytest.raises(UserError, match="not enough memory to use float32"):
            convert_to_fp32(model)
    assert {weight.dtype for weight in model.parameters()} == {torch.float16}


def test_weights_beyond_the_range_of_fp16_are_loaded_in_fp32(models, tmp_path):
    model = load(models).transformer
    scale_feed_forward(model, 2**24)
    model.save_pretrained(tmp_path)
    with pretend_gpu(**T4):
        with pytest.warns(Notice, match="overflows in float16"):
            generator = load((str(tmp_path), models[1]))
        assert len(generator.sample("a star", [0], SAMPLING)) == 1
