"""What to tell a user whose training ran out of memory: the next setting that makes it need less."""

from __future__ import annotations

import re
from collections.abc import Callable
from dataclasses import dataclass
from typing import Literal

from nextscale.infra.out_of_memory import OutOfMemoryError
from nextscale.jobs.train.settings import Stage

_OF_A_GPU = re.compile(r"CUDA|HIP|CUBLAS|CUDNN|NCCL")
_RESUMES = "and run again: it continues from the last checkpoint"


@dataclass(frozen=True)
class Shortage:
    """Which memory ran out: a GPU's, that of workers that compute on CPUs, or that of a host with GPUs."""

    of: Literal["gpu", "cpu", "host"]
    workers: int


Advice = Callable[[Shortage], str]
"""Gives the `fix` of an error."""


def explained(
    error: BaseException, has_gpus: bool, workers: int, done: int, advice: Advice
) -> OutOfMemoryError:
    """One line for memory that ran out after `done` steps, or before any if that is 0."""
    cause: BaseException | None = error
    while cause is not None and not _OF_A_GPU.search(str(cause)):
        cause = cause.__cause__
    shortage = Shortage("cpu" if not has_gpus else "host" if cause is None else "gpu", workers)
    what = f"{'a GPU' if shortage.of == 'gpu' else 'the machine'} ran out of memory"
    return OutOfMemoryError(what + (f" after step {done}" if done else ""), "training", advice(shortage))


def more_memory(shortage: Shortage) -> str:
    """The advice if no setting is left."""
    return f"Use {'GPUs' if shortage.of == 'gpu' else 'machines'} with more memory, {_RESUMES}"


def for_stage(name: str, stage: Stage, shortage: Shortage) -> str:
    """For the transformer; the cheapest change first."""
    section, is_sharded = f"stages.{name}", stage.optimizer != "muon"
    if shortage.of == "host":
        return (
            _set(section, "offload_optimizer", "false") if stage.offload_optimizer else more_memory(shortage)
        )
    if not stage.gradient_checkpointing:
        return _set(section, "gradient_checkpointing", "true")
    if shortage.of == "cpu" and shortage.workers > 1:  # which may all be on one machine
        return _set(section, "workers", shortage.workers // 2)
    if shortage.of == "gpu" and is_sharded and shortage.workers > 1 and stage.zero_stage < 3:
        return _set(section, "zero_stage", 3)
    if shortage.of == "gpu" and is_sharded and not stage.offload_optimizer:
        return _set(section, "offload_optimizer", "true")
    return _anew(f"{section}.packing.max_tokens", shortage)


def for_batches(section: str, key: str, at_once: int, checkpointing: bool, shortage: Shortage) -> str:
    """For a training whose section has `gradient_checkpointing`, and a `key` for images computed at once."""
    if shortage.of == "host":
        return more_memory(shortage)
    if at_once > 1:
        return _set(section, key, at_once // 2)
    return more_memory(shortage) if checkpointing else _set(section, "gradient_checkpointing", "true")


def for_whole_batch(setting: str, shortage: Shortage) -> str:
    """For a training that needs its whole batch at once."""
    return more_memory(shortage) if shortage.of == "host" else _anew(setting, shortage)


def _set(section: str, key: str, value: str | int) -> str:
    return f"Set `{section}.{key}: {value}`, {_RESUMES}"


def _anew(setting: str, shortage: Shortage) -> str:
    return f"{more_memory(shortage)}. Or lower `{setting}`, which restarts training"
