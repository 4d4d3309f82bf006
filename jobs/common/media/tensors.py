"""Convert images to tensors and back, and set the precision and thread count of torch computations.

Image tensors are float32 in [-1, 1].

Shapes: B batch, C = 3 channels, H W pixels.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager

import numpy as np
import torch
from PIL import Image
from torch import Tensor

from nextscale.infra.hardware.precision import choose_precision


def to_tensor(images: Sequence[Image.Image]) -> Tensor:
    """Stack RGB images of equal size into a float tensor [B, C, H, W] with values in [-1, 1]."""
    return to_floats(torch.from_numpy(np.stack([np.asarray(image) for image in images])))


def to_floats(pixels_BHWC: Tensor) -> Tensor:
    """Convert 8-bit pixels [B, H, W, C] to floats [B, C, H, W] in [-1, 1], on the same device."""
    return pixels_BHWC.permute(0, 3, 1, 2).contiguous().float() / 127.5 - 1


def to_images(images_BCHW: Tensor) -> list[Image.Image]:
    """Convert a tensor [B, C, H, W] with values in [-1, 1] to 8-bit RGB images."""
    pixels_BHWC = ((images_BCHW.float() + 1) * 127.5).round_().clamp_(0, 255).byte().permute(0, 2, 3, 1)
    return [Image.fromarray(pixels) for pixels in pixels_BHWC.contiguous().cpu().numpy()]


def compute_dtype(device: torch.device, allow_fp16: bool = False) -> torch.dtype:
    """Return the dtype in which a device multiplies matrices, as `choose_precision` decides it.

    On a machine without GPUs, `cuda` stands for a GPU that has bfloat16.
    """
    if device.type == "cuda" and not torch.cuda.is_available():
        return torch.bfloat16
    capability = torch.cuda.get_device_capability(device) if device.type == "cuda" else None
    dtype: torch.dtype = getattr(torch, choose_precision(capability, allow_fp16))
    return dtype


def mixed_precision(device: torch.device, dtype: torch.dtype | None = None) -> torch.autocast:
    """Return an autocast context that computes in `dtype`, which is bfloat16, float16 or float32.

    The default is the device's `compute_dtype`. Weights, gradients and the optimizer state stay in float32.
    """
    dtype = dtype or compute_dtype(device)
    is_mixed = dtype in (torch.bfloat16, torch.float16)
    return torch.autocast(device.type, dtype if is_mixed else torch.bfloat16, enabled=is_mixed)


@contextmanager
def computing_on(threads: int) -> Iterator[None]:
    """Set torch's number of threads inside a `with` block, and restore the previous number afterwards.

    Floating-point sums depend on the number of threads, so a fixed number makes them reproducible.
    """
    before = torch.get_num_threads()
    torch.set_num_threads(threads)
    try:
        yield
    finally:
        torch.set_num_threads(before)
