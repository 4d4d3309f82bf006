"""Conversion of pictures to tensors and back, and the number of threads. Tensors are float32 in [-1, 1].

Shapes: B batch, C = 3 channels, H W pixels.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager

import numpy as np
import torch
from PIL import Image
from torch import Tensor


def to_tensor(images: Sequence[Image.Image]) -> Tensor:
    """RGB pictures of the same size as [B, C, H, W]."""
    return to_floats(torch.from_numpy(np.stack([np.asarray(image) for image in images])))


def to_floats(pixels_BHWC: Tensor) -> Tensor:
    """8-bit pixels as [B, C, H, W], on the same device."""
    return pixels_BHWC.permute(0, 3, 1, 2).contiguous().float() / 127.5 - 1


def to_images(images_BCHW: Tensor) -> list[Image.Image]:
    """Tensors as RGB pictures, each channel rounded to 8 bits."""
    pixels_BHWC = images_BCHW.permute(0, 2, 3, 1).float().cpu().numpy()
    return [Image.fromarray(p) for p in ((pixels_BHWC + 1) * 127.5).round().clip(0, 255).astype(np.uint8)]


def mixed_precision(device: torch.device) -> torch.autocast:
    """On GPUs, networks inside this context compute in bfloat16; on CPUs, where it is slow, nothing changes.

    Weights, their gradients and the optimizer stay in float32.
    """
    return torch.autocast(device.type, torch.bfloat16, enabled=device.type == "cuda")


@contextmanager
def computing_on(threads: int) -> Iterator[None]:
    """Compute on a fixed number of threads, on which float sums depend; restore the old number afterwards."""
    before = torch.get_num_threads()
    torch.set_num_threads(threads)
    try:
        yield
    finally:
        torch.set_num_threads(before)
