"""Shuffle the packs of an epoch.

This module avoids torch, because lineage imports it to compute which packs a training read.
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import lru_cache
from typing import Any

import numpy as np
import numpy.typing as npt

POSITIONS = "pack_positions"
"""The key in the manifest of a training with `readings` that says which packs the training read.

The value has the number of `packs`, and the `first` and the `end` position in the sequence of all epochs.
"""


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


def find_first_position(packs: int, previous: Mapping[str, Any] | None) -> int:
    """Return the position in the sequence of all epochs at which a stage with `readings` begins.

    With as many packs as the previous stage, the stage goes on where that stage ended, and so first reads the
    packs that are still unread. With other packs, it begins the first epoch that the previous stage has not
    begun, because that epoch has another shuffle and shows other views of the images.

    Args:
        packs: the number of the stage's packs.
        previous: the metadata in the manifest of the previous stage's training, if there is one.
    """
    if not previous or POSITIONS not in previous:
        return 0
    end, earlier_packs = previous[POSITIONS]["end"], previous[POSITIONS]["packs"]
    return int(end if earlier_packs == packs else -(-end // earlier_packs) * packs)
