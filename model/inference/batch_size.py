"""Choose how many images a GPU generates at once, from its free memory.

A batch takes hardly more kernel launches than one image, so a small model needs large batches. The sizes are
estimates from the model's configuration, and `out_of_memory.py` halves a batch that does not fit after all.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator

import torch

from nextscale.model.devices import USABLE_FRACTION
from nextscale.model.scales import ScaleSchedule
from nextscale.model.transformer.config import TransformerConfig
from nextscale.model.transformer.generation.chunks import LOGITS_AT_ONCE, POSITIONS_AT_ONCE
from nextscale.model.transformer.generation.kv_cache import count_cache_bytes
from nextscale.model.transformer.generation.sampling import SamplingOptions
from nextscale.model.transformer.sequence.passes import list_pass_cells

MAX_IMAGES, MAX_TOKENS = 256, 1 << 18
"""The limits on the images and on the image tokens of a batch.

A larger batch is no faster per image, and a killed job would lose more work.
"""

PROMPT_POSITIONS = 256
"""The length that is assumed for a context that is not known yet."""


def choose_gpu_batch(
    free_bytes: float,
    config: TransformerConfig,
    dtype: torch.dtype,
    schedule: ScaleSchedule,
    rows_per_image: int,
    context: int = PROMPT_POSITIONS,
    scored_scales: int = 0,
) -> int:
    """Return the number of images that a GPU generates at once, which is at least 1. This needs no GPU.

    Args:
        free_bytes: the memory that is free once the transformer and the tokenizer are loaded.
        dtype: the dtype of the transformer's weights.
        rows_per_image: the number of branches of classifier-free guidance, from 1 to 3.
        context: the number of positions of the longest prompt, with its input images.
        scored_scales: the number of scales whose log-probabilities are computed, as in GRPO.
    """
    most = min(MAX_IMAGES, MAX_TOKENS // schedule.tokens)
    fitting = (
        images
        for images in range(most, 1, -1)
        if estimate_batch_bytes(images, config, dtype, schedule, rows_per_image, context, scored_scales)
        <= USABLE_FRACTION * free_bytes
    )
    return next(fitting, 1)


def estimate_batch_bytes(
    images: int,
    config: TransformerConfig,
    dtype: torch.dtype,
    schedule: ScaleSchedule,
    rows_per_image: int,
    context: int = PROMPT_POSITIONS,
    scored_scales: int = 0,
) -> int:
    """Estimate the peak bytes of sampling the codes of a batch on a GPU, without the weights.

    `choose_gpu_batch` describes the arguments.
    """
    rows, cells, size = images * rows_per_image, max(schedule.lengths), dtype.itemsize
    cache = count_cache_bytes(config, context + schedule.tokens + 2, dtype)
    if config.prefix_scales:
        cache += count_cache_bytes(config, context + sum(schedule.lengths[: config.prefix_scales]) + 2, dtype)
    # The inputs of a scale are computed for all rows at once. Their features and rotations are in fp32.
    windows = 2 * (64 + 20 * config.codebook_width) * bool(config.extra_inputs)
    windows += 2 * (41 + 34 * config.codebook_width) * (config.passes > 1)
    inputs = cells * (
        size * config.hidden * (4 + len(config.extra_inputs)) + 4 * (windows + 6 * config.head_width)
    )
    # The layers and the head work in chunks.
    passes = list_pass_cells(schedule.grids[-1], config.passes)
    longest = max(context, *map(len, passes))
    positions = min(rows * longest, max(POSITIONS_AT_ONCE, longest))
    layers = positions * size * (6 * config.hidden + 2 * config.intermediate + longest)
    logits = min(rows * cells * config.codebook_size, LOGITS_AT_ONCE["cuda"])
    scored = images * max(schedule.lengths[:scored_scales], default=0) * config.codebook_size
    return rows * (cache + inputs) + max(layers, 16 * logits) + 12 * scored


def count_branches(sampling: SamplingOptions, schedule: ScaleSchedule, reads_images: bool) -> int:
    """Return the number of branches of classifier-free guidance, each of which takes a row of the cache."""
    scales = len(schedule.grids)
    weights = (sampling.branch_weights(scale, scales, reads_images) for scale in range(1, scales + 1))
    return len({"everything"}.union(*weights))


def merge_units[T](units: Iterable[T], count: Callable[[T], int], most: int | None) -> Iterator[list[T]]:
    """Group consecutive work units into batches of at most `most` images, but of at least one unit.

    `count` gives a unit's number of images. If `most` is None, as on a CPU, each unit is a batch of its own.
    """
    batch: list[T] = []
    images = 0
    for unit in units:
        if batch and images + count(unit) > (most or 0):
            yield batch
            batch, images = [], 0
        batch.append(unit)
        images += count(unit)
    if batch:
        yield batch
