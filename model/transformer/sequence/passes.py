"""Predict each scale in several interleaved passes, and not all its codes at once as in the paper.

Codes that are sampled together are independent of each other, which smears fine detail. With passes, the
cells of a grid are divided in the order of a Bayer matrix, and each pass is conditioned on the earlier ones:

    4 passes:  0 2 0 2      16 passes:   0  8  2 10
               3 1 3 1                  12  4 14  6
               0 2 0 2                   3 11  1  9
               3 1 3 1                  15  7 13  5

The cells keep their row-major positions in the sequence, so stored tokens and packs stay valid. Two things
change: a cell attends only to its own and earlier passes (`layout.py`), and its input gains the nearby codes
of earlier passes (`PassInputs`). Attention alone could not provide those codes, because no position's input
holds the code that it predicts.

The order of the passes follows Progressive Checkerboards (arXiv 2602.03811). HMAR (arXiv 2506.04421) removes
the same independence by masked prediction.

Shapes: H x W cells of a grid, M = H * W, K cells of a window, F features of a cell.
"""

from __future__ import annotations

import math
from functools import lru_cache

import numpy as np
import numpy.typing as npt
from torch import nn

from nextscale.model.scales import Grid
from nextscale.model.transformer.config import TransformerConfig

Indices = npt.NDArray[np.int64]

_BAYER = np.array([[0, 8, 2, 10], [12, 4, 14, 6], [3, 11, 1, 9], [15, 7, 13, 5]], np.int64)

_WINDOW = 5
"""The side of the square neighbourhood in which a cell sees the already sampled codes of its own scale.

The neighbourhood must reach two cells, because the first four of 16 sampling passes are two cells apart.
"""
_COARSE_WINDOW = 3
"""The side of the square neighbourhood of coarser-scale features that `PassInputs` reads for each cell."""
PASS_WINDOW_CELLS = (_COARSE_WINDOW**2, _WINDOW**2)
"""The number of cells in each window of code features that `PassInputs` reads, in the order of its inputs."""


@lru_cache(maxsize=1024)
def assign_passes(grid: Grid, most_passes: int) -> Indices:
    """Assign each cell of a grid to a pass, which is a group of cells whose codes are sampled together.

    Returns the passes [M] row by row, counted from 0. Callers must not change the array.

    The number of passes is the largest power of two that exceeds neither `most_passes` nor the square root of
    the number of cells. Passes that a narrow grid leaves empty are not counted.
    """
    height, width = grid
    count = min(most_passes, 1 << (math.isqrt(height * width).bit_length() - 1))
    ranks_HW = _BAYER[np.arange(height)[:, None] % 4, np.arange(width) % 4] // (_BAYER.size // count)
    return np.unique(ranks_HW.ravel(), return_inverse=True)[1].astype(np.int64)


@lru_cache(maxsize=1024)
def list_pass_cells(grid: Grid, most_passes: int) -> tuple[Indices, ...]:
    """Split a grid into the groups of cells that are sampled together, in the order of their passes.

    Each group is an array of row-major indices. The arrays are cached, so callers must not change them.
    """
    passes_M = assign_passes(grid, most_passes)
    return tuple(np.flatnonzero(passes_M == number) for number in range(passes_M.max() + 1))


class PassInputs(nn.Sequential):
    """An MLP that adds the nearby, already sampled codes of the same scale to an image token's input.

    It is used if a scale is sampled in several passes. It reads a window of the coarser scales' features, a
    window of the codes of earlier passes, and the result of `describe_passes`. It maps zeros to zeros.
    """

    def __init__(self, config: TransformerConfig) -> None:
        codes, hidden = config.codebook_width, config.hidden
        width = sum(PASS_WINDOW_CELLS) * codes + _WINDOW**2 + _BAYER.size
        super().__init__(
            nn.Linear(width, hidden, bias=False), nn.GELU(), nn.Linear(hidden, hidden, bias=False)
        )

    def reset_parameters(self, is_trained: bool) -> None:
        """Initialise the network. For a transformer that `is_trained`, it adds nothing at first."""
        first, last = (layer for layer in self if isinstance(layer, nn.Linear))
        for layer in (first, last):
            nn.init.normal_(layer.weight, std=(2 * layer.in_features) ** -0.5)
        if is_trained:
            nn.init.zeros_(last.weight)


def describe_passes(grid: Grid, most_passes: int) -> npt.NDArray[np.float32]:
    """Return the inputs [M, F] of `PassInputs` that depend only on the grid, and not on any codes.

    A cell's first K values are 1 for each cell of its window that is in an earlier pass, and otherwise 0. The
    one-hot number of the cell's own pass follows.
    """
    passes_M = assign_passes(grid, most_passes)
    padded_HW = np.pad(passes_M.reshape(grid), _WINDOW // 2, constant_values=_BAYER.size)
    windows_MK = np.lib.stride_tricks.sliding_window_view(padded_HW, (_WINDOW, _WINDOW)).reshape(
        -1, _WINDOW**2
    )
    own_MF = np.eye(_BAYER.size, dtype=np.float32)[passes_M]
    return np.concatenate([windows_MK < passes_M[:, None], own_MF], axis=1)
