"""Memory that runs out: a batch is halved, and what cannot be made smaller is reported in one line."""

from __future__ import annotations

import re
from collections.abc import Callable
from typing import TypeVar

import torch

from nextscale.infra.errors import UserError

T = TypeVar("T")

_MESSAGES = re.compile(r"out of memory|(can't|cannot) allocate memory|ALLOC_FAILED|bad_alloc", re.IGNORECASE)
"""Only CUDA's allocator has a class of its own; those of the CPU and MPS, cuBLAS and cuDNN have none."""

SMALLER_SAMPLE = "Set a smaller `level`, `skipped_scales` or fewer input images, or free memory and run again"


class OutOfMemoryError(UserError):
    """Some work did not fit. Its tensors have been freed."""


def within_memory(work: Callable[[], T], what: str, device: torch.device, fix: str = SMALLER_SAMPLE) -> T:
    """The result of some work; `what` completes "not enough memory to".

    Raises:
        OutOfMemoryError: it does not fit.
    """
    try:
        return work()
    except (torch.OutOfMemoryError, MemoryError):
        pass
    except RuntimeError as error:
        if not _MESSAGES.search(str(error)):
            raise
    # Raised out here, it has no traceback of the work, which would keep its tensors alive.
    raise OutOfMemoryError(f"not enough memory to {what}", str(device), fix)
