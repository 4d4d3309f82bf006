"""This module provides a compact set of the checksums of tar members.

Shapes: N is the number of members in one call.
"""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np
import numpy.typing as npt

from nextscale.jobs.common.formats.tar_index import Member


class ChecksumSet:
    """A growing set of checksums that holds only the first eight bytes of each.

    Among 100 million members, a given checksum is mistaken for another with a probability of 5e-12.
    """

    def __init__(self) -> None:
        # Each sorted array is more than twice as long as the next, so both adding and searching stay cheap.
        self._runs: list[npt.NDArray[np.uint64]] = []

    def add(self, members: Sequence[Member]) -> None:
        """Add the checksums of some members."""
        run = np.unique(_compute_keys(members))
        while self._runs and len(self._runs[-1]) <= 2 * len(run):
            run = np.union1d(self._runs.pop(), run)
        if len(run):
            self._runs.append(run)

    def contains(self, members: Sequence[Member]) -> npt.NDArray[np.bool_]:
        """Return a mask of shape (N,) that says for each member whether the set has its checksum."""
        keys_N, found_N = _compute_keys(members), np.zeros(len(members), np.bool_)
        for run in self._runs:
            found_N |= run.take(run.searchsorted(keys_N), mode="clip") == keys_N
        return found_N


def _compute_keys(members: Sequence[Member]) -> npt.NDArray[np.uint64]:
    return np.frombuffer(b"".join(one.sha256[:8] for one in members), np.uint64)
