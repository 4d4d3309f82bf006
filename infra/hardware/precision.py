"""Decide in which precision a device computes.

Training, inference, the checks before a run and `plan` all call `choose_precision`. Master weights and
optimizer state are always in fp32. A CPU computes in bf16 only if the recipe asks for it, which a fit does if
`cpu_has_bf16`. This module does not import torch.
"""

from __future__ import annotations

import os
from collections.abc import Sequence
from pathlib import Path
from typing import Literal

Capability = tuple[int, int]
"""A GPU's compute capability, as (major, minor). AMD's GPUs report 9 or more."""

Precision = Literal["bfloat16", "float16", "float32"]
"""The name of the torch dtype in which matrices are multiplied."""

CPU_INFO = Path("/proc/cpuinfo")

SLOW_BF16 = "this CPU has no bf16 instructions (AMX or AVX-512 BF16), so bf16 is far slower than fp32"

_BF16_FLAGS = {"avx512_bf16", "amx_bf16"}
_LIMITS_WITHOUT_BF16 = {"SSE41", "AVX", "AVX2", "AVX2_VNNI", "AVX2_VNNI_2", "AVX512_CORE", "AVX512_CORE_VNNI"}
"""The values of `ONEDNN_MAX_CPU_ISA` that keep torch's CPU kernels from using the bf16 instructions."""


def choose_precision(capability: Capability | None, allow_fp16: bool = False) -> Precision:
    """Return the precision for a GPU of this compute capability, or for a CPU if the capability is None.

    GPUs have bf16 arithmetic from Ampere (8.0) on. On older GPUs, `torch.cuda.is_bf16_supported()` is true
    as well, but torch only emulates bf16 there, and cannot compile it. Volta (7.0) and Turing (7.5) have
    tensor cores for fp16 alone. Earlier GPUs have none, and most of them are far slower in fp16 than in fp32.

    Args:
        capability: the GPU's compute capability.
        allow_fp16: whether the work is safe in fp16, whose largest value is 65,504. A network's activations
            must stay below that value, and a training must scale its loss.
    """
    if capability is None or capability < (7, 0):
        return "float32"
    if capability >= (8, 0):
        return "bfloat16"
    return "float16" if allow_fp16 else "float32"


def cpu_has_bf16() -> bool:
    """Return whether torch can use native bf16 instructions on this machine's CPU.

    Only x86 CPUs under Linux are recognised. torch's own check is no help here, because it is also true for
    CPUs on which bf16 is emulated.
    """
    limit = os.environ.get("ONEDNN_MAX_CPU_ISA") or os.environ.get("DNNL_MAX_CPU_ISA", "")
    if limit.upper() in _LIMITS_WITHOUT_BF16 or not CPU_INFO.is_file():
        return False
    with CPU_INFO.open(encoding="utf-8") as lines:
        flags = next((line for line in lines if line.startswith("flags")), "")
    return not _BF16_FLAGS.isdisjoint(flags.split())


def advise_fp32(keys: Sequence[str]) -> str:
    """Return the command-line arguments that set these recipe keys to fp32."""
    return " ".join(f"--set {key}=fp32" for key in keys)
