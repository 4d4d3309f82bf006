"""Where a model generates, and in which precision."""

from __future__ import annotations

from typing import Any

import torch

from nextscale.infra.errors import UserError
from nextscale.infra.job import JobSpec
from nextscale.infra.notices import Notice, warn

_DTYPES = {"bfloat16": torch.bfloat16, "float16": torch.float16, "float32": torch.float32}


def choose_device(name: str | torch.device | None) -> torch.device:
    """The device with a name; without one, a GPU if there is one.

    Raises:
        UserError: it does not exist, or cannot be used.
    """
    if name is None:
        return torch.device("cuda" if torch.cuda.is_available() else "cpu")
    try:
        return torch.empty(0, device=name).device
    except (RuntimeError, AssertionError, ImportError) as error:  # by what this torch was built without
        what = f"{str(name)!r} cannot be used ({str(error).splitlines()[0][:200]})"
        raise UserError(what, "device", "Use `cpu`, or a GPU of this machine") from error


def device_of(spec: JobSpec[Any]) -> str | None:
    """For a job that generates: `cpu` if the recipe's `device` says so, else None, for a GPU if there is one.

    `inference.device` moves only the judges. It is None in a spec that no recipe made.
    """
    return "cpu" if spec.resources.gpus == 0 and spec.inference.device else None


def choose_dtype(name: str | torch.dtype | None, device: torch.device) -> torch.dtype:
    """The transformer's dtype with a name; without one, bf16 on a GPU that has it, and otherwise fp32.

    GPUs multiply bf16 ten times faster, with half the memory. fp16 is never chosen, as it may overflow.

    Raises:
        UserError: there is no such dtype, or the GPU lacks it.
    """
    # torch emulates bf16 before Ampere, but its attention then stores the scores of all pairs.
    lacks_bf16 = device.type == "cuda" and torch.cuda.get_device_capability(device)[0] < 8
    if name is None:
        if lacks_bf16:
            warn(
                Notice("this GPU has no bfloat16, so the model uses float32; dtype float16 halves its memory")
            )
        return torch.bfloat16 if device.type == "cuda" and not lacks_bf16 else torch.float32
    if (dtype := _DTYPES.get(str(name).removeprefix("torch."))) is None:
        raise UserError(f"cannot be {name!r}", "dtype", f"Use one of {', '.join(_DTYPES)}")
    if dtype == torch.bfloat16 and lacks_bf16:
        raise UserError("this GPU has no bfloat16", "dtype", "Use float32 or float16")
    return dtype


def tokenizer_dtype(transformer: torch.dtype) -> torch.dtype:
    """That of the image tokenizer's networks. A VQGAN that overflows in fp16 would decode black images."""
    return torch.float32 if transformer == torch.float16 else transformer


def to_fit(device: torch.device, dtype: torch.dtype) -> str:
    """What to do about weights that do not fit a device."""
    other = "Set `device` to a GPU" if device.type == "cpu" else "Set `device` to a larger GPU or to cpu"
    half = "bfloat16" if device.type == "cpu" else "float16"
    return f"{other}, {f'set `dtype` to {half}, ' * (dtype == torch.float32)}or free memory and run again"
