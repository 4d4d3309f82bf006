"""Define copies to a device, and the tensor operations whose usual form fails on Apple's GPUs (MPS).

Shapes: B batch, C channels, H W cells of a grid.
"""

from __future__ import annotations

from collections.abc import Sequence

import torch
from torch import Tensor
from torch.nn import functional


def resize_by_area(features_BCHW: Tensor, size: Sequence[int]) -> Tensor:
    """Resize a feature map to `size` (rows, columns) by adaptive average pooling.

    In torch 2.14, MPS pools only between sizes that divide each other, but schedules also pool 8 cells to 3.
    The CPU therefore pools for MPS. The feature maps are small, so the copies cost little.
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


def copy_together(tensors: Sequence[Tensor], device: torch.device) -> list[Tensor]:
    """Copy tensors to a device. CUDA gets all CPU tensors of a dtype in one copy from pinned memory."""
    if device.type != "cuda":
        return [tensor.to(device) for tensor in tensors]
    pieces, on_cpu = {}, [tensor for tensor in tensors if tensor.is_cpu]
    for dtype in dict.fromkeys(tensor.dtype for tensor in on_cpu):
        flat = [tensor.flatten() for tensor in on_cpu if tensor.dtype == dtype]
        copied = copy_to_device(torch.cat(flat).pin_memory(), device)
        pieces[dtype] = iter(torch.split(copied, [len(one) for one in flat]))
    return [next(pieces[one.dtype]).view(one.shape) if one.is_cpu else one.to(device) for one in tensors]
