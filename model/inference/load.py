"""Implement `nextscale.load` for the package `nextscale-model`, which has no homes."""

from __future__ import annotations

import os

import torch

from nextscale.model.exports.resolve import require_export
from nextscale.model.exports.shipped_models import DEFAULT_MODEL
from nextscale.model.inference.device import choose_device, choose_dtype
from nextscale.model.inference.model import Model


def load(
    model: str | os.PathLike[str] = DEFAULT_MODEL,
    *,
    device: str | torch.device | None = None,
    dtype: str | torch.dtype | None = None,
) -> Model:
    """Load a shipped or exported model for generation. No remote code is executed.

    Args:
        model: a shipped model, such as `builtin`, a folder that `nextscale export` wrote, or its name on
            Hugging Face.
        device: the torch device, such as `cpu`, `cuda:1` or `mps`. Default: a CUDA GPU if there is one.
        dtype: `bfloat16`, `float16` or `float32`. Default: the fastest that is safe on the device.

    Raises:
        UserError: there is no such model or device, the model's files are damaged, or it does not fit the
            device.
    """
    # Finding a model may download it, so a wrong device or dtype is reported first.
    device = choose_device(device)
    dtype = None if dtype is None else choose_dtype(dtype, device)
    return Model(require_export(os.fspath(model)).trained, device, dtype)
