"""Measure whether a published autoencoder is safe in fp16, and how fp16 and bf16 change its results.

Each image is encoded in fp32, fp16 and bf16, and its fp32 latents are decoded in all three. The largest
activation is taken over the results of all operators in fp32. fp16 overflows above 65,504.

The script runs on a CPU. Most CPUs have no fast fp16 kernels, so it imitates a GPU's tensor cores: a product
gets inputs in half precision, is summed in fp32, and is rounded to half precision.

    python -m bench.tokens.autoencoder_precision IMAGES [--count 16 --large 4]
"""

from __future__ import annotations

import argparse
from pathlib import Path
from typing import Any

import numpy as np
import torch
from PIL import Image, ImageOps
from torch import Tensor, nn
from torch.utils._python_dispatch import TorchDispatchMode

from bench.harness import write_result
from nextscale.jobs.common.media.images import decode
from nextscale.jobs.common.media.tensors import to_tensor
from nextscale.model.tokenizer import ImageTokenizer
from nextscale.model.tokenizer.autoencoder import NotFiniteError, config_for, load_networks

AUTOENCODER, CONTROL = "stabilityai/sd-vae-ft-mse", "stabilityai/sdxl-vae"
"""The autoencoder of the shipped recipes, and one that is reported to overflow, which gets fewer photos."""

_HALVES = {"fp16": torch.float16, "bf16": torch.bfloat16}
_PRODUCTS = {torch.ops.aten.convolution.default, torch.ops.aten.addmm.default, torch.ops.aten.mm.default}


class _TensorCores(TorchDispatchMode):  # type: ignore[no-untyped-call]
    """A context that sums products in fp32, and records the largest magnitude of any fp32 result."""

    def __init__(self) -> None:
        super().__init__()  # type: ignore[no-untyped-call]
        self.largest = 0.0

    def __torch_dispatch__(self, operator: Any, _types: Any, args: Any = (), kwargs: Any = None) -> Any:
        if operator in _PRODUCTS:
            widened = [one.float() if isinstance(one, Tensor) else one for one in args]
            result = operator(*widened, **kwargs or {}).to(args[0].dtype)
        else:
            result = operator(*args, **kwargs or {})
        if isinstance(result, Tensor) and result.dtype == torch.float32 and not operator.is_view:
            self.largest = max(self.largest, *(abs(float(one)) for one in result.aminmax()))
        return result


def main() -> None:
    """Compare the precisions on a folder's photos and on extreme images, and write the result file."""
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
    parser.add_argument("images", type=Path, help="a folder with JPEG files")
    parser.add_argument("--count", type=int, default=16, help="photos at 128 pixels")
    parser.add_argument("--large", type=int, default=4, help="photos at 256 pixels")
    options = parser.parse_args()
    torch.set_num_threads(1)
    files = sorted(options.images.rglob("*.jpg"))

    def read_photos(count: int, side: int) -> list[Image.Image]:
        chosen = files[:: max(1, len(files) // count)][:count]
        return [ImageOps.fit(decode(one.read_bytes()), (side, side)) for one in chosen]

    noise = Image.fromarray(255 * np.random.default_rng(0).integers(2, size=(128, 128, 3), dtype=np.uint8))
    extremes = [noise, *(Image.new("RGB", (128, 128), colour) for colour in ("white", "black"))]
    figures = {}
    for name, divisor in ((AUTOENCODER, 1), (CONTROL, 4)):
        tokenizer = ImageTokenizer(config_for(name)).eval()
        load_networks(tokenizer, name)
        figures[name] = {
            "photos_128": compare(tokenizer, read_photos(max(1, options.count // divisor), 128)),
            "photos_256": compare(tokenizer, read_photos(max(1, options.large // divisor), 256)),
            "noise_white_black_128": compare(tokenizer, extremes),
        }
    write_result("autoencoder-precision", figures, ["torch", "diffusers"])


@torch.no_grad()
def compare(tokenizer: ImageTokenizer, images: list[Image.Image]) -> dict[str, Any]:
    """Return the metrics of `measure` for the encoder and the decoder on these images."""
    encoder, latents = measure(tokenizer.pixel_encoder, [to_tensor([image]) for image in images])
    return {"count": len(images), "encoder": encoder, "decoder": measure(tokenizer.pixel_decoder, latents)[0]}


def measure(network: nn.Module, inputs: list[Tensor]) -> tuple[dict[str, Any], list[Tensor]]:
    """Run a network on each input in all precisions, and return its metrics and its fp32 outputs.

    The relative error of an output is the norm of its difference from the fp32 output, divided by the norm of
    the fp32 output. Outputs that are not finite are counted, and have no error.
    """
    with _TensorCores() as recorder:
        exact = [network(one) for one in inputs]
    metrics: dict[str, Any] = {"largest_activation": round(recorder.largest)}
    for name, dtype in _HALVES.items():
        outputs = [_run_in_half(network, one, dtype) for one in inputs]
        errors = [
            float((found - expected).norm() / expected.norm())
            for found, expected in zip(outputs, exact, strict=True)
            if found is not None
        ]
        metrics[name] = {
            "not_finite": len(inputs) - len(errors),
            "mean_relative_error": round(float(np.mean(errors)), 5) if errors else None,
            "largest_relative_error": round(max(errors), 5) if errors else None,
        }
    print(metrics, flush=True)
    return metrics, exact


def _run_in_half(network: nn.Module, inputs: Tensor, dtype: torch.dtype) -> Tensor | None:
    """Return a network's output under autocast, or None if the output is not finite."""
    try:
        with _TensorCores(), torch.autocast("cpu", dtype):
            outputs: Tensor = network(inputs).float()
    except NotFiniteError:
        return None
    return outputs if outputs.isfinite().all() else None


if __name__ == "__main__":
    main()
