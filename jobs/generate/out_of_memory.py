"""Handle out-of-memory errors during generation.

A batch that does not fit is halved and retried. Work that cannot be made smaller fails with a one-line error.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from functools import partial
from typing import TypeVar

import torch

from nextscale.infra.hardware.out_of_memory import OutOfMemoryError, is_out_of_memory
from nextscale.infra.notices import Notice, warn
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
    """Call `work` and return its result, turning an out-of-memory failure into a short error for the user.

    `what` completes the message "not enough memory to ...", and `fix` is the advice that follows it.

    Raises:
        OutOfMemoryError: the work does not fit in memory.
    """
    try:
        return work()
    except Exception as error:
        if not is_out_of_memory(error):
            raise
    # Raising outside the handler drops the original traceback, which would keep the work's tensors alive.
    raise OutOfMemoryError(f"not enough memory to {what}", str(device), fix)


def in_batches(
    work: Callable[[Sequence[T]], Iterable[R]],
    items: Sequence[T],
    size: int,
    what: str,
    device: torch.device,
    fix: str = _SMALLER_IMAGE,
) -> list[R]:
    """Apply `work` to the items in batches of `size`, and return one result per item.

    The batch size is halved whenever memory runs out, which changes the results only by rounding.

    Raises:
        OutOfMemoryError: a single item does not fit in memory.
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
    """Generate a document for each request with the transformer, halving the batch if memory runs out."""
    work = partial(generate, model, sampling=sampling, text=text, progress=progress)
    device = model.lm_head.weight.device
    return in_batches(work, requests, len(requests), "generate one sample", device, _SMALLER_SAMPLE)
