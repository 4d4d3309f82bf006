"""Find the rows whose key occurs more than once, with which the searches for duplicates begin."""

from __future__ import annotations

import numpy as np
import numpy.typing as npt
import pyarrow as pa
import pyarrow.compute as pc


def find_repeated(keys_N: npt.NDArray[np.uint64]) -> npt.NDArray[np.intp]:
    """Return the ascending positions of the keys that are not unique.

    Sorting the values alone is several times as fast as `np.unique` with an inverse, which sorts positions.
    """
    sorted_N = np.sort(keys_N)
    repeated = sorted_N[1:][sorted_N[1:] == sorted_N[:-1]]
    return np.flatnonzero(pc.is_in(keys_N, pa.array(repeated)))
