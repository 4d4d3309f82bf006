"""Decide in which precision a device computes.

Training, the checks before a run and `plan` all call `choose_precision`. Master weights and optimizer state
are always in fp32. This module does not import torch.
"""

from __future__ import annotations

from typing import Literal

Capability = tuple[int, int]
"""A GPU's compute capability, as (major, minor). AMD's GPUs report 9 or more."""

Precision = Literal["bfloat16", "float32"]
"""The name of the torch dtype in which matrices are multiplied."""


def choose_precision(capability: Capability | None) -> Precision:
    """Return the precision for a GPU of this compute capability, or for a CPU if the capability is None.

    GPUs have bf16 arithmetic from Ampere (8.0) on. On older GPUs, `torch.cuda.is_bf16_supported()` is true
    as well, but torch only emulates bf16 there, and cannot compile it.
    """
    return "bfloat16" if capability is not None and capability >= (8, 0) else "float32"
