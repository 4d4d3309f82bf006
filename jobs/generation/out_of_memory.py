"""Memory that runs out: a batch is halved, and what cannot be made smaller is reported in one line."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from functools import partial
from typing import TypeVar

import torch

from nextscale.infra.notices import Notice, warn
from nextscale.infra.out_of_memory import OutOfMemoryError, is_out_of_memory
from nextscale.model.transformer.generate import Progress, generate
from nextscale.model.transformer.layout import Part
from nextscale.model.transformer.model import NextScaleTransformer
from nextscale.model.transformer.sampling import SamplingOptions, TextSampling
from nextscale.model.transformer.writer import Request

T = TypeVar("T")
R = TypeVar("R")

_SMALLER_IMAGE = "Set a smaller `level`, or free memory and run again"
_SMALLER_SAMPLE = "Set `skipped_scales` or a smaller `level`, give less input, or free memory and run again"


def within_memory(work: Callable[[], T], what: str, device: torch.device, fix: str = _SMALLER_IMAGE) -> T:
    """The result of some work; `what` completes "not enough memory to".

    Raises:
        OutOfMemoryError: it does not fit.
    """
    try:
        return work()
    except Exception as error:
        if not is_out_of_memory(error):
            raise
    # Raised out here, it has no traceback of the work, which would keep its tensors alive.
    raise OutOfMemoryError(f"not enough memory to {what}", str(device), fix)


def in_batches(
    work: Callable[[Sequence[T]], Iterable[R]],
    items: Sequence[T],
    size: int,
    what: str,
    device: torch.device,
    fix: str = _SMALLER_IMAGE,
) -> list[R]:
    """A result for each item. Batches are halved until they fit, which changes only the rounding.

    Raises:
        OutOfMemoryError: a single item does not fit.
    """
    results: list[R] = []
    while batch := items[len(results) : len(results) + size]:
        try:
            results += within_memory(partial(work, batch), what, device, fix)
        except OutOfMemoryError:
            if len(batch) == 1:
                raise
            size = (len(batch) + 1) // 2
            warn(Notice(f"{len(batch)} samples do not fit in memory together; trying {size} at a time"))
    return results


def generate_within_memory(
    model: NextScaleTransformer,
    requests: Sequence[Request],
    sampling: SamplingOptions,
    text: TextSampling | None = None,
    progress: Progress | None = None,
) -> list[tuple[Part, ...]]:
    """As `generate`, but `in_batches`."""
    work = partial(generate, model, sampling=sampling, text=text, progress=progress)
    device = model.lm_head.weight.device
    return in_batches(work, requests, len(requests), "generate one sample", device, _SMALLER_SAMPLE)
