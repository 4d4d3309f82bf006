"""Shuffle the packs of an epoch.

This module avoids torch, because lineage imports it to compute which packs a training read.
"""

from __future__ import annotations

from functools import lru_cache

import numpy as np
import numpy.typing as npt


@lru_cache(maxsize=2)
def shuffle_packs(packs: int, seed: int, epoch: int, permuted: bool = False) -> npt.NDArray[np.int64]:
    """Return the indices of `packs` packs in the order of an epoch. `PackOrder` explains `permuted`."""
    generator = np.random.default_rng([seed, epoch])
    return generator.permutation(packs) if permuted else np.argsort(generator.random(packs), kind="stable")


def count_begun_epochs(packs: int, packs_per_step: int, steps: int) -> int:
    """Return the number of the epoch with which a training begins if its data changes after `steps` steps.

    Beginning in the middle of an epoch would skip some of the new packs.
    """
    return -(-steps * packs_per_step // packs)
