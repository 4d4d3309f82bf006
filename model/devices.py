"""Check that a device exists on this machine, and find its precision and its free memory."""

from __future__ import annotations

import warnings

import torch

from nextscale.infra.hardware.gpu_reservation import is_worker_without_gpu
from nextscale.infra.hardware.precision import choose_precision
from nextscale.model.hub import UnavailableError


def find_device(name: str | torch.device) -> torch.device:
    """Return the named torch device, with its index if it has one.

    Raises:
        UnavailableError: the name is unknown, or this machine has no such device. The error lists the devices
            that the machine has.
    """
    device = _parse_device(name)
    if device is None:
        raise _build_error(name, "there is no device of that name")
    if device.type == "cuda" and not torch.cuda.is_available():
        raise _build_error(name, "torch finds no CUDA GPU, and `nextscale doctor` gives the reason")
    if device.type == "cuda" and device.index and device.index >= torch.cuda.device_count():
        raise _build_error(name, "this machine has no GPU of that number")
    try:
        return torch.empty(0, device=device).device
    # The type of the exception depends on which backend this build of torch lacks.
    except (RuntimeError, AssertionError, ImportError) as error:
        reasons = {
            "cuda": str(error).partition("\n")[0][:200],
            "mps": "it needs a Mac with Apple silicon and a recent macOS",
        }
        raise _build_error(
            name, reasons.get(device.type, "this build of torch does not support it")
        ) from error


def _build_error(name: str | torch.device, reason: str) -> UnavailableError:
    """Build the error for a device that cannot be used, with this machine's devices as the advice."""
    gpus = torch.cuda.device_count() if torch.cuda.is_available() else 0
    names = ["cpu", *["cuda"] * (gpus == 1), *[f"cuda:0 to cuda:{gpus - 1}"] * (gpus > 1)]
    names += ["mps"] * torch.backends.mps.is_available()
    return UnavailableError(f"{str(name)!r} cannot be used: {reason}", f"Use {' or '.join(names)}")


def _parse_device(name: str | torch.device) -> torch.device | None:
    """Parse a device's name, and return None if it is malformed."""
    try:
        with warnings.catch_warnings(action="ignore"):  # torch warns about former device types.
            device = torch.device(name)
    except RuntimeError, TypeError, ValueError:
        return None
    # torch stores the index in a byte, so it would read `cuda:256` as `cuda:0`.
    return None if isinstance(name, str) and str(device) != name else device


def compute_dtype(device: torch.device, allow_fp16: bool = False) -> torch.dtype:
    """Return the dtype in which a device multiplies matrices, as `choose_precision` decides it.

    On a machine without GPUs, `cuda` stands for a GPU that has bfloat16.
    """
    if device.type == "cuda" and not torch.cuda.is_available():
        return torch.bfloat16
    capability = torch.cuda.get_device_capability(device) if device.type == "cuda" else None
    dtype: torch.dtype = getattr(torch, choose_precision(capability, allow_fp16))
    return dtype


def mixed_precision(device: torch.device, dtype: torch.dtype | None = None) -> torch.autocast:
    """Return an autocast context that computes in `dtype`, which is bfloat16, float16 or float32.

    The default is the device's `compute_dtype`. Weights, gradients and the optimizer state stay in float32.
    """
    dtype = dtype or compute_dtype(device)
    is_mixed = dtype in (torch.bfloat16, torch.float16)
    return torch.autocast(device.type, dtype if is_mixed else torch.bfloat16, enabled=is_mixed)


PIXELS_AT_ONCE = 2**20
"""The maximum number of pixels in a tokenizer at once. A 1024x1024 image takes about 5 GiB in fp32."""


USABLE_FRACTION = 0.8
"""The fraction of a GPU's free memory that a batch is planned to take. The rest is for fragmentation."""


def can_use_gpu() -> bool:
    """Return whether this process may compute on a GPU. In a Ray worker, Ray must have given it the GPU."""
    return not is_worker_without_gpu() and torch.cuda.is_available()


def count_free_bytes(device: torch.device | str) -> int:
    """Return the bytes that this process could still allocate on a CUDA GPU, including torch's own cache."""
    cached = torch.cuda.memory_reserved(device) - torch.cuda.memory_allocated(device)
    return torch.cuda.mem_get_info(device)[0] + cached
