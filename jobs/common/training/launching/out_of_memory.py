"""Build the error for a training that ran out of memory, with advice on which setting to change next."""

from __future__ import annotations

import re
from collections.abc import Callable
from dataclasses import dataclass
from typing import Literal

from nextscale.infra.hardware.out_of_memory import OutOfMemoryError

_GPU_ERROR = re.compile(r"CUDA|HIP|CUBLAS|CUDNN|NCCL")
_RESUMES = "and run again: it continues from the last checkpoint"


@dataclass(frozen=True)
class Shortage:
    """A description of an out-of-memory failure: the kind of memory that ran out, and the number of workers.

    `of` is `gpu` for GPU memory, `cpu` for the RAM of workers that compute on CPUs, and `host` for the RAM of
    a machine that computes on GPUs.
    """

    of: Literal["gpu", "cpu", "host"]
    workers: int


Advice = Callable[[Shortage], str]
"""A function that returns the advice (the `fix` of the error) for an out-of-memory failure."""


def explain_out_of_memory(
    error: BaseException, has_gpus: bool, workers: int, done: int, advice: Advice
) -> OutOfMemoryError:
    """Convert an out-of-memory exception into a one-line `OutOfMemoryError` with advice.

    `done` is the number of completed steps, which the message mentions unless it is 0.
    """
    shortage = Shortage("cpu" if not has_gpus else "gpu" if is_gpu_shortage(error) else "host", workers)
    what = f"{'a GPU' if shortage.of == 'gpu' else 'the machine'} ran out of memory"
    return OutOfMemoryError(what + (f" after step {done}" if done else ""), "training", advice(shortage))


def is_gpu_shortage(error: BaseException) -> bool:
    """Return whether an out-of-memory error, or one of its causes, comes from a GPU's libraries."""
    cause: BaseException | None = error
    while cause is not None and not _GPU_ERROR.search(str(cause)):
        cause = cause.__cause__
    return cause is not None


def more_memory(shortage: Shortage) -> str:
    """Return the advice to use hardware with more memory, for when no setting can reduce memory use."""
    return f"Use {'GPUs' if shortage.of == 'gpu' else 'machines'} with more memory, {_RESUMES}"


def for_batches(section: str, key: str, at_once: int, checkpointing: bool, shortage: Shortage) -> str:
    """Return the out-of-memory advice for a training that splits its batch into micro-batches.

    The advice is to halve the setting `key` of `section`, whose value is `at_once`. If that is already 1, the
    advice is to turn on the section's `gradient_checkpointing`.
    """
    if shortage.of == "host":
        return more_memory(shortage)
    if at_once > 1:
        return advise_setting(section, key, at_once // 2)
    return (
        more_memory(shortage) if checkpointing else advise_setting(section, "gradient_checkpointing", "true")
    )


def for_whole_batch(setting: str, shortage: Shortage) -> str:
    """Return the out-of-memory advice for a training that cannot split its batch, whose size is `setting`."""
    return more_memory(shortage) if shortage.of == "host" else advise_restart(setting, shortage)


def advise_setting(section: str, key: str, value: str | int) -> str:
    """Return the advice to change a setting that does not affect the weights."""
    return f"Set `{section}.{key}: {value}`, {_RESUMES}"


def advise_restart(setting: str, shortage: Shortage) -> str:
    """Return the advice for a setting whose change would start the training over."""
    return f"{more_memory(shortage)}. Or lower `{setting}`, which restarts training"
