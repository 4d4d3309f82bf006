"""Convert images to tensors and back. Image tensors are float32 in [-1, 1].

Shapes: B batch, C = 3 channels, H W pixels.
"""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np
import torch
from PIL import Image
from torch import Tensor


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
