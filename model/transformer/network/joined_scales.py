"""Build the input features of all scales of some images at once, for training on a GPU.

`extra_inputs.py` and `passes.py` define these features, and compute them scale by scale in about 30 operators
each. A small model would wait for the launches. Here the cells of all scales are joined along one axis, and
their windows are read through tables of indices, so the number of operators does not grow with the scales.

Shapes: I images, C width of a code's row, P cells of all scales of an image, M cells of a grid, K cells of a
window, F features of a cell.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import lru_cache
from typing import Any

import numpy as np
import numpy.typing as npt
import torch
from torch import Tensor
from torch.nn.functional import pad

from nextscale.model.portable_ops import copy_to_device
from nextscale.model.scales import Grid
from nextscale.model.transformer.network.extra_inputs import WINDOW_CELLS, ExtraInputs, encode_centres
from nextscale.model.transformer.sequence.passes import (
    PASS_WINDOW_CELLS,
    Indices,
    PassInputs,
    describe_passes,
)

_OUTSIDE = -1
"""The index of a cell that a window does not see. It selects a cell of zeros that follows all others."""


def join_scales(maps: Sequence[Tensor]) -> Tensor:
    """Join the feature maps [I, C, H, W] of several scales to [I, C, P]."""
    return torch.cat([map_ICHW.flatten(2) for map_ICHW in maps], dim=2)


def build_extra_features(
    extra: ExtraInputs, grids: tuple[Grid, ...], own_ICP: Tensor, source: tuple[Tensor, Tensor] | None
) -> list[Tensor]:
    """Return the features [I, P, F] that `ExtraInputs.features` gives each cell, as parts to concatenate.

    `source` holds the previous image and the image so far [I, C, P], both pooled to each grid, or is None.
    """
    images, _, cells = own_ICP.shape
    windows_PK = _copy_array(_index_replicated_windows(grids), own_ICP)

    def contrast(features_ICP: Tensor) -> Tensor:
        return _flatten_windows(features_ICP[:, :, windows_PK] - features_ICP[..., None])

    found = []
    for name, width in zip(extra.of_cells, extra.widths, strict=True):
        if name == "position":
            found.append(encode_centres(_copy_array(_locate_centres(grids), own_ICP)).expand(images, -1, -1))
        elif name == "neighbours":
            found.append(contrast(own_ICP))
        elif source is None:
            found.append(own_ICP.new_zeros(images, cells, width))
        else:
            found += [(source[0] - source[1]).mT, contrast(source[0])]
    return found


def build_pass_features(
    passes: PassInputs, grids: tuple[Grid, ...], coarse_ICP: Tensor, own_ICP: Tensor | None
) -> list[Tensor]:
    """Return the features [I, P, F] that `PassInputs.features` gives each cell, as parts to concatenate.

    `own_ICP` holds each scale's own code embeddings. It is None for images that are not predicted.
    """
    images, _, cells = coarse_ICP.shape
    if own_ICP is None:
        return [coarse_ICP.new_zeros(images, cells, passes.width)]
    coarse_PK, earlier_PK, pass_PF = (
        _copy_array(one, coarse_ICP) for one in _index_pass_windows(grids, passes.most_passes)
    )
    return [
        _flatten_windows(pad(coarse_ICP, (0, 1))[:, :, coarse_PK]),
        _flatten_windows(pad(own_ICP.float(), (0, 1))[:, :, earlier_PK]),
        pass_PF.expand(images, -1, -1),
    ]


def _copy_array(array: npt.NDArray[Any], like: Tensor) -> Tensor:
    return copy_to_device(torch.from_numpy(array), like.device)


def _flatten_windows(windows_ICPK: Tensor) -> Tensor:
    """Arrange each cell's window channel by channel, as `unfold` does: [I, P, C * K]."""
    return windows_ICPK.transpose(1, 2).flatten(2)


def _index_windows(grids: tuple[Grid, ...], cells: int, **padding: Any) -> Indices:
    """Return the indices [P, K] of each cell's square window of `cells` cells, padded by `np.pad`."""
    side, start, found = round(cells**0.5), 0, []
    for height, width in grids:
        padded_HW = np.pad(start + np.arange(height * width).reshape(height, width), side // 2, **padding)
        found.append(np.lib.stride_tricks.sliding_window_view(padded_HW, (side, side)).reshape(-1, cells))
        start += height * width
    return np.concatenate(found)


@lru_cache(maxsize=256)
def _index_replicated_windows(grids: tuple[Grid, ...]) -> Indices:
    return _index_windows(grids, WINDOW_CELLS, mode="edge")


@lru_cache(maxsize=256)
def _index_pass_windows(
    grids: tuple[Grid, ...], most_passes: int
) -> tuple[Indices, Indices, npt.NDArray[np.float32]]:
    """Return each cell's coarse window [P, K], its earlier neighbours [P, K], and its pass [P, F]."""
    coarse_PK, own_PK = (
        _index_windows(grids, cells, constant_values=_OUTSIDE) for cells in PASS_WINDOW_CELLS
    )
    described = [describe_passes(grid, most_passes) for grid in grids]
    is_earlier_PK = np.concatenate([is_earlier_KM.T for is_earlier_KM, _ in described])
    return coarse_PK, np.where(is_earlier_PK, own_PK, _OUTSIDE), np.concatenate([one for _, one in described])


@lru_cache(maxsize=256)
def _locate_centres(grids: tuple[Grid, ...]) -> npt.NDArray[np.float32]:
    """Return each cell's centre [P, 2] as (row, column), relative to the size of its grid."""
    centres = [(np.indices(grid).reshape(2, -1).T + 0.5) / grid for grid in grids]
    return np.concatenate(centres).astype(np.float32)
