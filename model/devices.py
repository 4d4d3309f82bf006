"""Check that a device exists on this machine before any weights are downloaded or loaded onto it."""

from __future__ import annotations

import warnings

import torch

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
