"""Recognise the out-of-memory errors of all libraries, and report them as one-line user errors."""

from __future__ import annotations

import errno
import os
import re
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from nextscale.infra.errors import UserError

CHECK_VARIABLE = "NEXTSCALE_MEMORY_CHECK"

_OUT_OF_MEMORY_MESSAGES = re.compile(
    r"(CUDA|HIP|MPS backend)( error:| failure 2:| driver error:)? out of memory"
    r"|_STATUS_ALLOC_FAILED|ALLOCATION_FAILED"  # cuBLAS, cuDNN
    r"|DefaultCPUAllocator|Cannot allocate memory|std::bad_alloc"  # torch on a CPU
    r"|could not create a primitive$"  # oneDNN, when it cannot allocate a kernel's code
    r"|Failed to allocate (memory|\d+ bytes)"  # onnxruntime, OpenCV
)

_VMSTAT = Path("/proc/vmstat")


class OutOfMemoryError(UserError):
    """A GPU or the host ran out of memory. This error is never blamed on an individual record."""


def is_out_of_memory(error: BaseException | None) -> bool:
    """Return whether an error, or any error in its chain of causes, reports a lack of GPU or host memory."""
    seen = set()
    while error is not None and id(error) not in seen:
        seen.add(id(error))
        if (
            isinstance(error, MemoryError)
            or type(error).__name__ == "OutOfMemoryError"
            or (isinstance(error, OSError) and error.errno == errno.ENOMEM)
            or _OUT_OF_MEMORY_MESSAGES.search(str(error))
        ):
            return True
        error = error.__cause__
    return False


def is_check_off() -> bool:
    """Return whether NEXTSCALE_MEMORY_CHECK=off asks to try the GPUs despite predicted problems."""
    return os.environ.get(CHECK_VARIABLE, "").lower() in ("off", "0", "false")


def raise_unless_check_is_off(problem: UserError) -> None:
    """Raise `problem` as a `UserError`, unless the user has set NEXTSCALE_MEMORY_CHECK=off to try anyway.

    Use this for problems that a check only predicts, such as too little memory or a faulty GPU setup.
    """
    if not is_check_off():
        fix = f"{problem.fix}. To try anyway, set {CHECK_VARIABLE}=off"
        raise UserError(problem.what, problem.where, fix)


def oom_kills() -> int:
    """Return the number of processes that Linux's OOM killer has killed since boot, or 0 on other systems.

    The number includes kills at a container's memory limit.
    """
    with suppress(OSError):
        if found := re.search(r"^oom_kill (\d+)", _VMSTAT.read_text(), re.MULTILINE):
            return int(found[1])
    return 0


@contextmanager
def explain_out_of_memory(what: str, where: str, fix: str) -> Iterator[None]:
    """Convert any out-of-memory error in the block into `OutOfMemoryError(what, where, fix)`."""
    try:
        yield
    except OutOfMemoryError:
        raise
    except Exception as error:
        if is_out_of_memory(error):
            raise OutOfMemoryError(what, where, fix) from error
        raise
