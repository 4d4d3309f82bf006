"""Recognise that memory ran out, whichever library says so, and report it in one line."""

from __future__ import annotations

import errno
import os
import re
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

from nextscale.infra.errors import UserError

CHECK_VARIABLE = "NEXTSCALE_MEMORY_CHECK"

_SAYINGS = re.compile(
    r"(CUDA|HIP|MPS backend)( error:| failure 2:| driver error:)? out of memory"
    r"|_STATUS_ALLOC_FAILED|ALLOCATION_FAILED"  # cuBLAS, cuDNN
    r"|DefaultCPUAllocator|Cannot allocate memory|std::bad_alloc"  # torch on a CPU
    r"|could not create a primitive$"  # oneDNN, when it finds no room for a kernel's code
    r"|Failed to allocate (memory|\d+ bytes)"  # onnxruntime, OpenCV
)

_VMSTAT = Path("/proc/vmstat")


class OutOfMemoryError(UserError):
    """Memory ran out. That is never the fault of a record."""


def is_out_of_memory(error: BaseException | None) -> bool:
    """Whether an error, or one that it was raised from, says that a GPU or the host has too little memory."""
    seen = set()
    while error is not None and id(error) not in seen:
        seen.add(id(error))
        if (
            isinstance(error, MemoryError)
            or type(error).__name__ == "OutOfMemoryError"
            or (isinstance(error, OSError) and error.errno == errno.ENOMEM)
            or _SAYINGS.search(str(error))
        ):
            return True
        error = error.__cause__
    return False


def refuse(problem: UserError) -> None:
    """Raise a problem that is only foreseen, unless the user has turned the check off."""
    if os.environ.get(CHECK_VARIABLE, "").lower() not in ("off", "0", "false"):
        fix = f"{problem.fix}. To try anyway, set {CHECK_VARIABLE}=off"
        raise UserError(problem.what, problem.where, fix)


def oom_kills() -> int:
    """How many processes Linux has killed for lack of memory, also at a container's limit; 0 elsewhere."""
    with suppress(OSError):
        if found := re.search(r"^oom_kill (\d+)", _VMSTAT.read_text(), re.MULTILINE):
            return int(found[1])
    return 0


@contextmanager
def enough_memory(what: str, where: str, fix: str) -> Iterator[None]:
    """Turn memory that runs out into an `OutOfMemoryError` with these words."""
    try:
        yield
    except OutOfMemoryError:
        raise
    except Exception as error:
        if is_out_of_memory(error):
            raise OutOfMemoryError(what, where, fix) from error
        raise
