"""Follow or suspend torch's autocast, for the operations that it would otherwise run in the wrong dtype.

Both functions also accept tensors on the meta device, which has no autocast.
"""

from __future__ import annotations

from contextlib import AbstractContextManager, nullcontext

import torch
from torch import Tensor


def cast_for_autocast(x: Tensor) -> Tensor:
    """Convert a tensor to the dtype of its device's autocast, or return it unchanged if autocast is off."""
    return x.to(torch.get_autocast_dtype(x.device.type)) if _is_autocast_on(x) else x


def suspend_autocast(x: Tensor) -> AbstractContextManager[object]:
    """Return a context in which operations on the device of `x` compute in the dtype of their inputs."""
    return torch.autocast(x.device.type, enabled=False) if _is_autocast_on(x) else nullcontext()


def _is_autocast_on(x: Tensor) -> bool:
    return not x.is_meta and torch.is_autocast_enabled(x.device.type)
