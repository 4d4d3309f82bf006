"""Return the GPU memory of a finished job to the driver, so that the workers of later jobs can use it.

torch keeps the memory of freed tensors in a cache for as long as its process lives. The process that runs a
recipe outlives its jobs, while a training needs the same GPU in another process.
"""

from __future__ import annotations

import gc
import sys
import traceback
from collections.abc import Callable
from contextlib import suppress


def call_and_release_gpu_memory[T](function: Callable[..., T], *arguments: object) -> T:
    """Call a function, and then free the GPU memory that it has used, even if it raises an error.

    This neither imports torch nor initialises CUDA. CUDA's own context stays until the process exits.
    """
    try:
        return function(*arguments)
    except BaseException as error:
        if _holds_gpu_memory():
            _replace_tracebacks_with_notes(error)
        raise
    finally:
        release_gpu_memory()


def release_gpu_memory() -> None:
    """Free the GPU memory that this process holds beyond its tensors, without initialising CUDA."""
    if _holds_gpu_memory():
        _empty_caches()


def _holds_gpu_memory() -> bool:
    torch = sys.modules.get("torch")
    return bool(torch and torch.cuda.is_initialized() and torch.cuda.memory_reserved())


def _replace_tracebacks_with_notes(error: BaseException) -> None:
    """Turn the tracebacks of an error and its causes into text, because their frames keep models alive.

    `traceback.clear_frames` is not enough. A cleared frame still holds the variables of a closure, and torch
    calls every module that has a hook through a closure.
    """
    pending, seen = [error], set[int]()
    while pending:
        if id(one := pending.pop()) not in seen:
            seen.add(id(one))
            one.add_note("".join(["Raised at:\n", *traceback.format_tb(one.__traceback__)]).rstrip())
            one.__traceback__ = None
            pending += filter(None, [one.__cause__, one.__context__])


def _empty_caches() -> None:
    torch = sys.modules["torch"]
    gc.collect()  # Models in reference cycles are freed only by a collection.
    # After a device error, every call of CUDA fails. That failure must not replace the job's own error.
    with suppress(RuntimeError):
        # cuBLAS's small workspace may lie within a large cached block, which could then not be freed.
        torch._C._cuda_clearCublasWorkspaces()
        torch.cuda.empty_cache()
