"""Rule out a GPU without importing torch or starting Ray, either of which takes seconds."""

from __future__ import annotations

import ctypes
import os


def may_have_gpu() -> bool:
    """Whether this machine has the driver of CUDA or ROCm; if not, torch finds no `cuda` device."""
    if any(map(os.path.exists, ("/dev/nvidiactl", "/dev/kfd", "/dev/dxg"))):
        return True
    try:
        ctypes.CDLL("libcuda.so.1")
    except OSError:
        return False
    return True
