"""Check quickly whether this machine can have a GPU. Importing torch or starting Ray would take seconds."""

from __future__ import annotations

import ctypes
import os


def may_have_gpu() -> bool:
    """Return whether this machine has a CUDA or ROCm driver. Without one, torch finds no `cuda` device."""
    if any(map(os.path.exists, ("/dev/nvidiactl", "/dev/kfd", "/dev/dxg"))):
        return True
    try:
        ctypes.CDLL("libcuda.so.1")
    except OSError:
        return False
    return True
