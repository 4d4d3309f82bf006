"""Handle out-of-memory errors during generation.

A batch that does not fit is halved and retried. Work that cannot be made smaller fails with a one-line error.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterable, Sequence
from functools import partial

import torch

from nextscale.infra.hardware.out_of_memory import OutOfMemoryError, is_out_of_memory
from nextscale.infra.notices import Notice, warn
from nextscale.model.transformer.generation.generate import Progress, generate
from nextscale.model.transformer.generation.kv_cache import WINDOW
from nextscale.model.transformer.generation.sampling import SamplingOptions, TextSampling
from nextscale.model.transformer.generation.writer import Request
from nextscale.model.transformer.model import NextScaleTransformer
from nextscale.model.transformer.sequence.layout import Part

_SMALLER_IMAGE = "Set a smaller `level`, or free memory and run again"
_SMALLER_SAMPLE = "Set `skipped_scales` or a smaller `level`, give less input, or free memory and run again"

SmallerBatches = dict[Hashable, int]
"""The batch sizes to which a GPU has had to fall back, by kind of work, so that it fails only once."""


def within_memory[T](work: Callable[[], T], what: str, device: torch.device, fix: str = _SMALLER_IMAGE) -> T:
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


def in_batches[T, R](
    work: Callable[[Sequence[T]], Iterable[R]],
    items: Sequence[T],
    size: int,
    what: str,
    device: torch.device,
    fix: str = _SMALLER_IMAGE,
    smaller: SmallerBatches | None = None,
    kind: Hashable = None,
) -> list[R]:
    """Apply `work` to the items in batches of `size`, and return one result per item.

    The batch size is halved whenever memory runs out, which changes the results only by rounding. On a GPU,
    `smaller` keeps the halved size for later calls with the same `what` and `kind`.

    Raises:
        OutOfMemoryError: a single item does not fit in memory.
    """
    results: list[R] = []
    sizes = smaller if smaller is not None and device.type == "cuda" else {}
    size = min(size, sizes.get((what, kind), size))
    while batch := items[len(results) : len(results) + size]:
        try:
            results += within_memory(partial(work, batch), what, device, fix)
        except OutOfMemoryError:
            if len(batch) == 1:
                raise
            size = sizes[what, kind] = (len(batch) + 1) // 2
            if device.type == "cuda":
                torch.cuda.empty_cache()
            warn(Notice(f"{len(batch)} samples do not fit in memory together; trying {size} at a time"))
    return results


def generate_within_memory(
    model: NextScaleTransformer,
    requests: Sequence[Request],
    sampling: SamplingOptions,
    text: TextSampling | None = None,
    progress: Progress | None = None,
    at_once: int | None = None,
    smaller: SmallerBatches | None = None,
) -> list[tuple[Part, ...]]:
    """Generate a document for each request with the transformer, halving the batch if memory runs out.

    The first batch has `at_once` requests, or all of them. `in_batches` describes `smaller`.
    """
    work = partial(generate, model, sampling=sampling, text=text, progress=progress)
    device = model.lm_head.weight.device
    # A batch that long documents have made smaller must not slow down short ones.
    length = max((one.capacity(model.config) for one in requests), default=0) // WINDOW
    size = at_once or len(requests)
    return in_batches(work, requests, size, "generate one sample", device, _SMALLER_SAMPLE, smaller, length)
