"""Choose the device and the floating-point precision for generation."""

from __future__ import annotations

from typing import TYPE_CHECKING

import torch

from nextscale.infra.errors import UserError
from nextscale.infra.hardware.precision import SLOW_BF16, cpu_has_bf16
from nextscale.infra.notices import Notice, warn
from nextscale.model.devices import can_use_gpu, compute_dtype
from nextscale.model.exports.loading import require_device
from nextscale.model.inference.cpu_networks import convert_tokenizer

if TYPE_CHECKING:
    from nextscale.model.tokenizer import ImageTokenizer

_DTYPES = {"bfloat16": torch.bfloat16, "float16": torch.float16, "float32": torch.float32}


def choose_device(name: str | torch.device | None) -> torch.device:
    """Return the named torch device. Without a name, return a CUDA GPU if there is one, else the CPU.

    Raises:
        UserError: the device does not exist, or cannot be used.
    """
    if name is None:
        return torch.device("cuda" if can_use_gpu() else "cpu")
    device = require_device(name)
    if device.type == "meta":
        raise UserError("'meta' cannot be used: its tensors have no values", "device", "Use cpu")
    return device


def choose_dtype(name: str | torch.dtype | None, device: torch.device) -> torch.dtype:
    """Return the named dtype for the transformer, or else the fastest dtype of the device.

    That is bf16 on a GPU that supports it, fp16 on an older GPU with tensor cores, and otherwise fp32. A
    caller that takes fp16 by default must handle overflows with `overflow.py`.

    Raises:
        UserError: the name is not a supported dtype, or the GPU does not support that dtype.
    """
    # Before Ampere, torch emulates bf16, but its attention then materialises the full score matrix.
    lacks_bf16 = device.type == "cuda" and compute_dtype(device) != torch.bfloat16
    if name is None:
        fastest = compute_dtype(device, allow_fp16=True)
        if lacks_bf16 and fastest == torch.float32:
            warn(
                Notice("this GPU has no bfloat16, so the model uses float32; dtype float16 halves its memory")
            )
        return fastest
    if (dtype := _DTYPES.get(str(name).removeprefix("torch."))) is None:
        raise UserError(f"cannot be {name!r}", "dtype", f"Use one of {', '.join(_DTYPES)}")
    if dtype == torch.bfloat16 and lacks_bf16:
        raise UserError("this GPU has no bfloat16", "dtype", "Use float32 or float16")
    if dtype == torch.bfloat16 and device.type == "cpu" and not cpu_has_bf16():
        warn(Notice(SLOW_BF16))
    return dtype


def tokenizer_dtype(transformer: torch.dtype, device: torch.device | None = None) -> torch.dtype:
    """Return the dtype for the image tokenizer: the transformer's dtype, except that fp16 becomes fp32.

    A VQGAN that overflows in fp16 would decode black images. On MPS the tokenizer always uses fp32, because
    torch lists transposed convolutions in bf16 as failing there.
    """
    is_on_mps = device is not None and device.type == "mps"
    return torch.float32 if transformer == torch.float16 or is_on_mps else transformer


def memory_advice(device: torch.device, dtype: torch.dtype) -> str:
    """Return the advice for an error message about model weights that do not fit in the device's memory."""
    other = "Set `device` to a GPU" if device.type == "cpu" else "Set `device` to a larger GPU or to cpu"
    half = "bfloat16" if device.type == "cpu" else "float16"
    return f"{other}, {f'set `dtype` to {half}, ' * (dtype == torch.float32)}or free memory and run again"


def speed_up_tokenizer(
    tokenizer: ImageTokenizer, dtype: torch.dtype, fast_kernels: bool = False
) -> ImageTokenizer:
    """Convert an image tokenizer in place to the fastest form for its device, and return it.

    A CPU uses bf16 or faster convolutions. A GPU without bf16 runs a published autoencoder in fp16 if that is
    safe. These forms need no autocast. The tokenizer must not be trained or saved afterwards.

    Args:
        dtype: the dtype in which the caller allows matrices to be multiplied.
        fast_kernels: whether a CPU may use convolutions that round differently.
    """
    from nextscale.model.inference.fp16_networks import convert_to_fp16, is_safe_in_fp16

    device = tokenizer.code_use.device
    if device.type == "cpu":
        convert_tokenizer(tokenizer, dtype == torch.bfloat16, fast_kernels)
    elif dtype == torch.float16 == compute_dtype(device, allow_fp16=True) and is_safe_in_fp16(
        tokenizer.config.autoencoder
    ):
        convert_to_fp16(tokenizer)
    return tokenizer
