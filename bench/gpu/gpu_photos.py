"""Check that the networks of `photos` and `unified` give the same results on a device as on the CPU in fp32.

The transformer is that of the shipped model `unified-base`, which predicts each scale in passes. Its
autoencoder would need a download, so a small one with random weights replaces it. `gpu_test.py` runs these
checks.

Shapes: B images, N codes of an image, C channels, H W pixels, h w cells of the finest grid.
"""

from __future__ import annotations

import copy
from functools import cache
from pathlib import Path
from tempfile import TemporaryDirectory

import numpy as np
import torch
from torch import Tensor

from bench.gpu.gpu_agreement import Check, closeness, cosine, extract_codes, generate_examples, same
from bench.gpu.gpu_test import Checks, run_each
from bench.gpu.random_networks import save_autoencoder
from nextscale.jobs.common.media.tensors import computing_on, to_tensor
from nextscale.jobs.common.models.load import load_transformer
from nextscale.jobs.common.training.optimizers.engine import start_engine
from nextscale.jobs.common.training.precision import PADDED_TO
from nextscale.jobs.common.training.process_group import World
from nextscale.jobs.tokenize.extract.prepare import Picture
from nextscale.jobs.tokenize.extract.settings import Views
from nextscale.jobs.tokenize.extract.views import canvas
from nextscale.model.exports.resolve import require_export
from nextscale.model.exports.text_loading import load_text
from nextscale.model.scales import square
from nextscale.model.tokenizer import Correction, ImageTokenizer
from nextscale.model.tokenizer.autoencoder import config_for, load_networks
from nextscale.model.tokenizer.codebook import initialize_codebook
from nextscale.model.transformer.generation.generate import generate_indices
from nextscale.model.transformer.generation.sampling import SamplingOptions
from nextscale.model.transformer.model import NextScaleTransformer
from nextscale.model.transformer.sequence.layout import ImagePart, Part, TextPart, pack

PROMPTS = ("a red rose", "a yellow tulip", "a white daisy", "a sunflower against a blue sky")
SCHEDULE = square((1, 2, 3, 4, 6, 8, 16), 8)
_MUON_STEPS = 2


@cache
def _fit_tokenizer() -> ImageTokenizer:
    """Build a tokenizer from the random autoencoder, and fit its codebook to the example images."""
    images, schedule, _ = generate_examples()
    with TemporaryDirectory() as folder:
        save_autoencoder(Path(folder))
        tokenizer = ImageTokenizer(config_for(folder, codebook_size=128)).eval()
        load_networks(tokenizer, folder)
    initialize_codebook(tokenizer, to_tensor(images), schedule, torch.Generator().manual_seed(0), damped=True)
    return tokenizer


def _subtract_mean(maps_BCHW: Tensor) -> Tensor:
    """Subtract each channel's mean, which in a random network's output would hide all other differences."""
    return maps_BCHW - maps_BCHW.mean(dim=(2, 3), keepdim=True)


@torch.no_grad()
def _reconstruct_images(device: str, dtype: torch.dtype) -> Tensor:
    """Encode the example images with the autoencoder, and decode them without quantising."""
    (images, schedule, _), tokenizer = generate_examples(), copy.deepcopy(_fit_tokenizer()).to(device, dtype)
    return _subtract_mean(tokenizer.reconstruct(tokenizer.features(to_tensor(images).to(device)), schedule))


@torch.no_grad()
def _find_equal_latents(device: str, dtype: torch.dtype) -> Tensor:
    """Encode two batches that share images, and return which pairs of their latents are exactly equal.

    The latent cache assumes that neither an image's position nor the rest of its batch affects rounding.
    """
    tokenizer = copy.deepcopy(_fit_tokenizer()).to(device, dtype)
    first_BCHW = to_tensor(generate_examples()[0]).to(device)
    second_BCHW = torch.cat([first_BCHW[1:], -first_BCHW[:1]])
    with computing_on(1):  # On three threads, the CPU's rounding does depend on the position.
        first, second = (tokenizer.features(one_BCHW).flatten(1) for one_BCHW in (first_BCHW, second_BCHW))
    return (first[:, None] == second[None]).all(dim=-1)


@torch.no_grad()
def _extract_views(device: str, dtype: torch.dtype) -> Tensor:
    """Extract crops and flips with self-correction, and return the features that their codes sum to."""
    (images, schedule, _), tokenizer, views = generate_examples(), _fit_tokenizer(), Views(count=6, crop=0.75)
    large = canvas(schedule, views)
    pictures = [
        Picture(schedule, np.array(one.resize((large.width, large.height))), True, views=views)
        for one in images
    ]
    codes_BN = extract_codes(copy.deepcopy(tokenizer), pictures, Correction(0.5, 0.5, 8), device, dtype)
    return _subtract_mean(tokenizer.quantizer.features(codes_BN, schedule.grids))


def _load_transformer(device: str, dtype: torch.dtype) -> NextScaleTransformer:
    model = load_transformer(require_export("unified-base").trained.transformer, device, dtype)
    assert model.config.passes > 1
    return model


def _encode_prompts() -> list[list[int]]:
    text = load_text(require_export("unified-base").trained.text_tokenizer)
    return [list(text.encode(prompt)) for prompt in PROMPTS]


@cache
def _sample_codes() -> Tensor:
    """Sample the codes [B, N] of an image for each prompt, on the CPU."""
    model, seeds = _load_transformer("cpu", torch.float32), range(len(PROMPTS))
    return generate_indices(model, _encode_prompts(), SCHEDULE, SamplingOptions(guidance=1), seeds)


def _train_with_muon(device: str, dtype: torch.dtype) -> Tensor:
    """Train with Muon as `photos` does, and return the change of the layers' and the passes' weights.

    On a GPU, the layers are compiled, and its attention applies the mask of the passes.

    Raises:
        AssertionError: the model did not multiply in `dtype`, or its weights did not stay in fp32.
    """
    model, place = _load_transformer("cpu", torch.float32).train().requires_grad_(), torch.device(device)
    model.model.set_compilation(device == "cuda")
    documents: list[list[Part]] = [
        [TextPart(prompt, False), ImagePart(SCHEDULE, codes_N, codes_N)]
        for prompt, codes_N in zip(_encode_prompts(), _sample_codes().numpy(), strict=True)
    ]
    batch = pack(documents, model.config, 2 * PADDED_TO if device == "cuda" else None)
    products: set[torch.dtype] = set()
    model.visual.connect.register_forward_hook(lambda _layer, _inputs, result: products.add(result.dtype))

    def flatten_weights() -> Tensor:
        names = ("model.layers.", "visual.passes.")
        return torch.cat(
            [w.detach().cpu().flatten() for n, w in model.named_parameters() if n.startswith(names)]
        )

    before = flatten_weights()
    engine = start_engine(model, World(0, 1, place, print), None, 0.0, 1, dtype, optimizer="muon")
    for _ in range(_MUON_STEPS):
        engine.update([batch], float(batch.weights_T.sum()), 1e-3)
    assert products == {dtype}, f"the model multiplied in {products}, and not in {dtype}"
    assert {weight.dtype for weight in model.parameters()} == {torch.float32}, "the weights are not in fp32"
    return flatten_weights() - before


CHECKS = {
    "autoencoder": Check(_reconstruct_images, closeness, {"float32": 0.99, "bfloat16": 0.9, "float16": 0.95}),
    "latents in other batches": Check(_find_equal_latents, same, {"float32": 1, "bfloat16": 1, "float16": 1}),
    "views": Check(_extract_views, cosine, {"float32": 0.9, "bfloat16": 0.9}),
    "Muon with passes": Check(
        _train_with_muon, closeness, {"float32": 0.95, "bfloat16": 0.8, "float16": 0.8}
    ),
}


def run_checks(device: str) -> Checks:
    """Run all checks of this module on a device."""
    return run_each(CHECKS, device)
