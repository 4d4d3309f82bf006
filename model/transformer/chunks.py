"""Cut the work of a generation step into chunks, so that its memory does not grow with the batch or scale."""

from __future__ import annotations

from itertools import pairwise

import torch

POSITIONS_AT_ONCE = 8192
"""That go through the layers together; with 7B parameters they take 1 GiB. A row is never cut."""

LOGITS_AT_ONCE = {"cpu": 1 << 20, "cuda": 1 << 25}
"""Of the head. On a CPU they stay in its cache; on a GPU they are enough to hide the launches of kernels."""

LEAST_POSITIONS = 4
"""Of a chunk. For fewer rows, BLAS takes another kernel, which rounds differently."""


def row_chunks(rows: int, positions: int) -> list[slice]:
    """The rows that go through the layers together, given the number of new positions of each."""
    return _even(rows, POSITIONS_AT_ONCE // positions, -(-LEAST_POSITIONS // positions))


def position_chunks(positions: int, logits: int, device: torch.device) -> list[slice]:
    """The positions of a scale that are sampled together, given the number of logits at each."""
    at_once = LOGITS_AT_ONCE.get(device.type, LOGITS_AT_ONCE["cuda"])
    return _even(positions, at_once // logits, LEAST_POSITIONS)


def _even(count: int, most: int, least: int) -> list[slice]:
    """Slices of nearly equal lengths up to `most`, unless they would then be shorter than `least`."""
    chunks = max(1, min(-(-count // max(1, most)), count // least))
    return [slice(*ends) for ends in pairwise(count * number // chunks for number in range(chunks + 1))]
