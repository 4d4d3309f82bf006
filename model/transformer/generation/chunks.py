"""Cut the work of a generation step into chunks, so that its memory does not grow with the batch or scale."""

from __future__ import annotations

from itertools import pairwise

import torch

POSITIONS_AT_ONCE = 8192
"""The maximum number of positions that go through the layers together during generation.

With 7B parameters, they take 1 GiB. The positions of one row are never split.
"""

LOGITS_AT_ONCE = {"cpu": 1 << 20, "cuda": 1 << 25}
"""The maximum number of logits that the output head computes at once, by device type.

On a CPU, they fit into its cache. On a GPU, they are enough to hide the latency of kernel launches.
"""

MIN_POSITIONS = 4
"""The minimum number of positions in a chunk. For fewer, BLAS uses a kernel that rounds differently."""


def row_chunks(rows: int, positions: int) -> list[slice]:
    """Split `rows` sequences with `positions` new positions each into slices, one per forward pass."""
    return _split_evenly(rows, POSITIONS_AT_ONCE // positions, -(-MIN_POSITIONS // positions))


def position_chunks(positions: int, logits: int, device: torch.device) -> list[slice]:
    """Split a scale's positions, with `logits` logits each, into slices that are sampled together."""
    at_once = LOGITS_AT_ONCE.get(device.type, LOGITS_AT_ONCE["cuda"])
    return _split_evenly(positions, at_once // logits, MIN_POSITIONS)


def _split_evenly(count: int, most: int, least: int) -> list[slice]:
    """Split `count` items into nearly equal slices of at most `most`, but never of fewer than `least`."""
    chunks = max(1, min(-(-count // max(1, most)), count // least))
    return [slice(*ends) for ends in pairwise(count * number // chunks for number in range(chunks + 1))]
