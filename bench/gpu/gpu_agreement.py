"""Check that each network of `builtin` gives the same results on a device as on the CPU in fp32.

`gpu_test.py` runs these checks.

Shapes: B images, N codes of an image.
"""

from __future__ import annotations

import copy
import zlib
from collections.abc import Callable
from dataclasses import dataclass
from functools import cache
from typing import Any

import numpy as np
import torch
from PIL import Image
from torch import Tensor

import nextscale
from bench.gpu.gpu_test import Checks, run_each
from nextscale.infra.config.inference import Inference
from nextscale.jobs.common.encoders.encoder import load_encoder
from nextscale.jobs.common.media.tensors import compute_dtype, to_tensor
from nextscale.jobs.common.runtime.batch_runner import Runner
from nextscale.jobs.common.training.precision import INITIAL_SCALE, how_to_compute
from nextscale.jobs.tokenize.extract.codes import AS_IT_IS, PictureEncoder
from nextscale.jobs.tokenize.extract.prepare import Picture
from nextscale.model.exports.text_loading import load_text
from nextscale.model.inference.model import Model
from nextscale.model.scales import ScaleSchedule, square
from nextscale.model.tokenizer import Correction, ImageTokenizer
from nextscale.model.transformer.generation.sampling import SamplingOptions
from nextscale.model.transformer.generation.scoring import code_log_probabilities
from nextscale.model.transformer.sequence.layout import ImagePart, Part, TextPart, pack

PROMPTS = ("a red circle", "two blue stars", "a green square above a yellow cross", "three purple triangles")


def cosine(found: Tensor, wanted: Tensor) -> float:
    """Return the cosine similarity of two tensors, each flattened to a vector."""
    return float(torch.cosine_similarity(found.flatten().double(), wanted.flatten().double(), dim=0))


def closeness(found: Tensor, wanted: Tensor) -> float:
    """Return one minus the relative L2 error of `found` against `wanted`."""
    return 1 - float((found.double() - wanted.double()).norm() / wanted.double().norm())


def same_pixels(found: Tensor, wanted: Tensor) -> float:
    """Return the fraction of pixel values in [-1, 1] that differ by less than 16 of 255 levels."""
    return float(((found - wanted).abs() < 0.125).double().mean())


def same(found: Tensor, wanted: Tensor) -> float:
    """Return the fraction of entries that are equal in two tensors."""
    return float((found == wanted).double().mean())


@dataclass(frozen=True)
class Check:
    """A check that a computation on a device agrees with the CPU's fp32 result, up to rounding."""

    compute: Callable[[str, torch.dtype], Tensor]
    compare: Callable[[Tensor, Tensor], float]
    least: dict[str, float]
    """The minimum agreement that passes the check, keyed by the name of each dtype to test."""

    def __call__(self, device: str) -> dict[str, Any]:
        """Run the computation on the device in each dtype; return its agreement with the CPU and `passed`.

        bf16 is left out on a GPU that lacks it, such as a T4.
        """
        wanted, figures = self.compute("cpu", torch.float32), {}
        for dtype, least in self.least.items():
            if (
                dtype == "bfloat16"
                and device == "cuda"
                and compute_dtype(torch.device(device)) == torch.float32
            ):
                continue
            agreement = self.compare(self.compute(device, getattr(torch, dtype)).cpu(), wanted)
            figures[dtype] = {"agreement": round(agreement, 5), "least": least}
        passed = all(one["agreement"] >= one["least"] for one in figures.values())
        return {"passed": passed, "measure": self.compare.__name__, **figures}


@cache
def generate_examples() -> tuple[list[Image.Image], ScaleSchedule, Tensor]:
    """Generate an image for each prompt on the CPU; return the images, their schedule and codes [B, N]."""
    model, schedule = _model("cpu", torch.float32), square((1, 2, 3, 4, 6, 8), 8)
    images = [model.generate(prompt, seed=0)[0] for prompt in PROMPTS]
    return images, schedule, model.tokenizer.encode(to_tensor(images), schedule)


def _model(device: str, dtype: torch.dtype) -> Model:
    return nextscale.load("builtin", device=device, dtype=dtype)


def _runner(device: str, dtype: torch.dtype) -> Runner:
    return Runner(
        device, Inference(precision="fp32" if dtype == torch.float32 else "bf16", fast_kernels=False)
    )


def _prompts(model: Model) -> list[list[TextPart]]:
    text = load_text(model.trained.text_tokenizer)
    return [[TextPart(text.encode(prompt), False)] for prompt in PROMPTS]


def _embedding(device: str, dtype: torch.dtype) -> Tensor:
    encoder = load_encoder("builtin/semantic", runner=_runner(device, dtype))
    return torch.cat([encoder.images(generate_examples()[0]), encoder.texts(PROMPTS)])


def _extraction(device: str, dtype: torch.dtype) -> Tensor:
    """Extract the example images' codes on the device, and return the images that they decode to on the CPU.

    Comparing codes would be too strict: one different code changes the codes of all later scales, but hardly
    changes the image.
    """
    (images, schedule, _), tokenizer = generate_examples(), _model("cpu", torch.float32).tokenizer
    pictures = [Picture(schedule, np.array(one), False) for one in images]
    return tokenizer.decode(
        extract_codes(copy.deepcopy(tokenizer), pictures, AS_IT_IS, device, dtype), schedule
    )


def extract_codes(
    tokenizer: ImageTokenizer,
    pictures: list[Picture],
    correction: Correction,
    device: str,
    dtype: torch.dtype,
) -> Tensor:
    """Encode images in one batch as extraction does, and return the input codes [B, N] of all their views."""
    runner = _runner(device, dtype)
    encoder = PictureEncoder(
        tokenizer, correction, "cuda" if runner.on_gpu else "cpu", lambda _: len(pictures), runner
    )
    inputs = []
    for codes, _ in encoder.encode(pictures, range(len(pictures))):
        if isinstance(codes, Exception):
            raise codes
        inputs.append(codes.inputs)
    return torch.from_numpy(np.vstack(inputs).astype(np.int64))


def _decoding(device: str, dtype: torch.dtype) -> Tensor:
    _, schedule, codes_BN = generate_examples()
    return _model(device, dtype).tokenizer.decode(codes_BN.to(device), schedule)


def _gradients(device: str, dtype: torch.dtype) -> Tensor:
    """Run one forward and backward pass, and return the gradients of the transformer's layers as one vector.

    On a GPU, a padded pack goes through compiled, checkpointed layers and its attention, as in real training.
    """
    (_, schedule, codes_BN), model = generate_examples(), _model(device, dtype)
    transformer = model.transformer.train().requires_grad_()
    transformer.model.set_checkpointing(True)
    transformer.model.set_compilation(device == "cuda")
    images = (ImagePart(schedule, codes_N, codes_N) for codes_N in codes_BN.numpy())
    documents: list[list[Part]] = [
        [*prompt, image] for prompt, image in zip(_prompts(model), images, strict=True)
    ]
    report = transformer(
        pack(documents, transformer.config, how_to_compute(torch.device(device))[1]).to(device)
    )
    scale = INITIAL_SCALE if dtype == torch.float16 else 1
    (report.loss_sum / report.weight_sum * scale).backward()
    gradients = (weight.grad for weight in transformer.model.layers.parameters())
    return torch.cat([one.flatten() for one in gradients if one is not None]).float() / scale


@torch.no_grad()
def _probabilities(device: str, dtype: torch.dtype) -> Tensor:
    """Return the code probabilities for the example images, computed as GRPO does when it scores samples."""
    (_, schedule, codes_BN), model = generate_examples(), _model(device, dtype)
    multiple, sampling = how_to_compute(torch.device(device))[1] or 1, SamplingOptions(top_k=0, top_p=1)
    arguments = model.transformer, _prompts(model), codes_BN.numpy(), schedule, sampling
    return code_log_probabilities(*arguments, multiple=multiple).exp()


def _generation(device: str, dtype: torch.dtype) -> Tensor:
    model = _model(device, dtype)
    return to_tensor([model.generate(prompt, top_k=1)[0] for prompt in PROMPTS])


def _editing(device: str, dtype: torch.dtype) -> Tensor:
    model = _model(device, dtype)
    return to_tensor(
        [model.edit(image, "Make the background black.", top_k=1)[0] for image in generate_examples()[0]]
    )


def _description(device: str, dtype: torch.dtype) -> Tensor:
    model = _model(device, dtype)
    texts = (model.describe(image, text_temperature=0.01).encode() for image in generate_examples()[0])
    return torch.tensor([zlib.crc32(text) for text in texts])


CHECKS = {
    "embedding": Check(_embedding, cosine, {"float32": 0.9999, "bfloat16": 0.99}),
    "extraction": Check(_extraction, same_pixels, {"float32": 0.98, "bfloat16": 0.97}),
    "decoding": Check(_decoding, same_pixels, {"float32": 0.999, "bfloat16": 0.99}),
    "gradients": Check(_gradients, closeness, {"float32": 0.99, "bfloat16": 0.85, "float16": 0.95}),
    "GRPO's probabilities": Check(
        _probabilities, closeness, {"float32": 0.99, "bfloat16": 0.9, "float16": 0.95}
    ),
    # The next checks skip bf16, where one different code at a coarse scale gives another, equally good image.
    "generation": Check(_generation, same_pixels, {"float32": 0.95}),
    "editing": Check(_editing, same_pixels, {"float32": 0.95}),
    "description": Check(_description, same, {"float32": 0.75}),
}


def run_checks(device: str) -> Checks:
    """Run all checks of this module on a device."""
    return run_each(CHECKS, device)
