"""Compare the forms in which one CPU core runs the frozen networks of the recipe `photos`.

    python -m bench.tokens.frozen_networks PHOTOS [--rounds 3]

The forms take turns on four photos. Each gets its median seconds per image, and its relative error against
plain fp32. `rollout` samples and decodes images with `flowers-v2`, as GRPO does. On a CPU that only emulates
bf16, the time of that form is left empty. The autoencoder's int8 form exists only here.

Shapes: B images, C channels, H W pixels, I input and O output channels, N tokens of an image.
"""

from __future__ import annotations

import argparse
from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Any

import torch
from PIL import Image
from torch import Tensor, nn

from bench.harness import seconds_in_turn, write_result
from nextscale.infra.config.inference import Inference
from nextscale.infra.hardware.precision import cpu_has_bf16
from nextscale.jobs.common.encoders.transformers_encoder import PublishedEncoder
from nextscale.jobs.common.media.images import decode, fit
from nextscale.jobs.common.media.tensors import to_tensor
from nextscale.jobs.common.runtime.batch_runner import Runner
from nextscale.jobs.generate.generator import load_generator as load_outputs
from nextscale.model.exports.resolve import require_export
from nextscale.model.inference.generator import Generator
from nextscale.model.winograd import WinogradConv2d

IMAGES = 4
FORMS = {
    "plain": Inference(fast_kernels=False),
    "fast": Inference(fast_kernels=True),
    "int8": Inference(fast_kernels=False),
    "bf16": Inference(precision="bf16", fast_kernels=True),
}
ENCODERS = {"dinov2": "facebook/dinov2-small", "siglip": "google/siglip-base-patch16-224"}

Calls = dict[str, Callable[[], Any]]


class Int8Conv2d(nn.Module):
    """A 3x3 convolution with 7-bit weights, scaled by output channel, and 8-bit inputs, scaled by image."""

    def __init__(self, layer: nn.Conv2d) -> None:
        super().__init__()
        self.bias, self._step_O = layer.bias, layer.weight.abs().amax((1, 2, 3)) / 63
        levels_OI33 = (layer.weight / self._step_O[:, None, None, None]).round().to(torch.int8)
        self._geometry = ([1, 1], [1, 1], [1, 1], 1)  # stride, padding, dilation and groups
        self._packed = torch.ops.onednn.qconv_prepack(
            levels_OI33, self._step_O, 1.0, 0, *self._geometry, None
        )

    def forward(self, inputs_BCHW: Tensor) -> Any:
        """Quantise the input, and return the convolution in fp32."""
        low, high = min(0.0, float(inputs_BCHW.amin())), float(inputs_BCHW.amax())
        zero = round(-low / (step := (high - low) / 254))
        levels_BCHW = (inputs_BCHW / step).add_(zero + 0.5).to(torch.uint8)
        weight = (self._packed, self._step_O, torch.zeros_like(self._step_O, dtype=torch.int64), self.bias)
        return torch.ops.onednn.qconv2d_pointwise(
            levels_BCHW, step, zero, *weight, *self._geometry, 1.0, 0, torch.float32, "none", [], ""
        )


def load_generator(form: str) -> Generator:
    """Load `flowers-v2` with its autoencoder in one of the forms."""
    model = require_export("flowers-v2").trained
    parts = (model.transformer, model.tokenizer, model.levels[model.level], model.text_tokenizer)
    generator = load_outputs(*parts, device="cpu", inference=FORMS[form])
    if form == "int8":
        for name, layer in list(generator.tokenizer.named_modules()):
            if WinogradConv2d.suits(layer):
                generator.tokenizer.set_submodule(name, Int8Conv2d(layer))
        generator.tokenizer.to(memory_format=torch.channels_last)
    return generator


def compare(calls: Calls, rounds: int) -> dict[str, Any]:
    """Return each form's seconds per image and, if the calls return tensors, its relative error."""
    found = {form: call() for form, call in calls.items()}
    timed = {form: call for form, call in calls.items() if form != "bf16" or cpu_has_bf16()}
    seconds, exact = seconds_in_turn(timed, rounds, "cpu"), found["plain"]
    return {
        form: {
            "seconds": round(seconds[form] / IMAGES, 3) if form in seconds else None,
            "error": float(f"{(one - exact).norm() / exact.norm():.2g}") if isinstance(one, Tensor) else None,
        }
        for form, one in found.items()
    }


def measure_autoencoder(images: list[Image.Image], rounds: int) -> dict[str, Any]:
    """Compare the forms in encoding, in decoding and in rollouts."""
    generators = {form: load_generator(form) for form in FORMS}
    schedule, pixels = generators["plain"].schedule, [to_tensor([image]) for image in images]
    codes = [generators["plain"].tokenizer.encode(one_1CHW, schedule) for one_1CHW in pixels]
    sampling = require_export("flowers-v2").trained.sampling
    tasks: dict[str, Callable[[Generator], Any]] = {
        "encode": lambda model: torch.cat([model.tokenizer.features(one_1CHW) for one_1CHW in pixels]),
        "decode": lambda model: torch.cat([model.tokenizer.decode(one_1N, schedule) for one_1N in codes]),
        "rollout": lambda model: model.sample("a red rose", range(IMAGES), sampling),
    }
    return {
        task: compare({form: partial(work, model) for form, model in generators.items()}, rounds)
        for task, work in tasks.items()
    }


@torch.no_grad()
def main() -> None:
    """Measure every network in every form, and write the result file."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("photos", type=Path, help="a folder with JPEG files, in subfolders or not")
    parser.add_argument("--rounds", type=int, default=3)
    given = parser.parse_args()
    torch.set_num_threads(1)
    files = sorted(given.photos.rglob("*.jpg"))
    images = [fit(decode(file.read_bytes()), 128, 128) for file in files[:: len(files) // IMAGES][:IMAGES]]
    figures = measure_autoencoder(images, given.rounds)
    for key, name in ENCODERS.items():
        forms = (form for form in FORMS if form != "fast")
        encoders = {
            form: PublishedEncoder(name, Runner("cpu", FORMS[form]), form == "int8") for form in forms
        }
        figures[key] = compare(
            {form: partial(one.images, images) for form, one in encoders.items()}, given.rounds
        )
    write_result(
        "frozen-networks", figures | {"native_bf16": cpu_has_bf16()}, ["torch", "diffusers", "transformers"]
    )


if __name__ == "__main__":
    main()
