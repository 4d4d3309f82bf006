"""Define the tensor operations whose usual form fails on Apple's GPUs (MPS).

On a CPU and on CUDA, each function is exactly the usual torch call.

Shapes: B batch, C channels, H W cells of a grid.
"""

from __future__ import annotations

from collections.abc import Sequence

import torch
from torch import Tensor
from torch.nn import functional


def resize_by_area(features_BCHW: Tensor, size: Sequence[int]) -> Tensor:
    """Resize a feature map to `size` (rows, columns) by adaptive average pooling.

    MPS pools only between sizes that divide each other, but schedules also pool 8 cells to 3. The CPU
    therefore pools for MPS. The feature maps are small, so the copies cost little.
    """
    if features_BCHW.is_mps:
        return resize_by_area(features_BCHW.cpu(), size).to(features_BCHW.device)
    return functional.interpolate(features_BCHW, tuple(size), mode="area")


def copy_to_device(tensor: Tensor, device: torch.device | str) -> Tensor:
    """Copy a tensor to a device, without waiting for a CUDA device to finish its queued work.

    The copy blocks on other devices. On MPS, an asynchronous copy can read a temporary tensor after that
    tensor was freed, and silently give wrong values (https://github.com/pytorch/pytorch/issues/189690).
    """
    return tensor.to(device, non_blocking=torch.device(device).type == "cuda")
