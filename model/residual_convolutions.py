"""Apply the residual convolutions of VAR's tokenizer: φ in algorithms 1 and 2 of arXiv 2404.02905.

Each scale's upsampled codes go through such a convolution before they are added to the sum of all scales. The
tokenizer therefore needs the convolutions, and so does a transformer that reads such sums. Both store them as
a table with one flattened convolution in each row.

Shapes: B batch, C codebook width, h w cells of the finest grid, L convolutions, F parameters of one.
"""

from __future__ import annotations

import torch
from torch import Tensor
from torch.nn import functional

_SIDE = 3
_CONVOLUTION_WEIGHT = 0.5
"""The weight of the convolution in VAR's residual mix of a scale: (1 - w) * codes + w * conv(codes)."""


def filter_width(channels: int) -> int:
    """Return F, the number of parameters (weights and biases) of one 3x3 convolution with these channels."""
    return channels * (channels * _SIDE**2 + 1)


def as_row(weight_CC33: Tensor, bias_C: Tensor) -> Tensor:
    """Flatten a convolution's weight and bias into one row [F] of the table of convolutions."""
    return torch.cat([weight_CC33.flatten(), bias_C])


def convolve(codes_BChw: Tensor, filters_LF: Tensor | None, scale: int, scales: int) -> Tensor:
    """Apply a scale's residual convolution to its upsampled codes, or return them if there are no filters.

    The result is what this scale adds to the sum of all scales. `scale` counts from 0, and `scales` is their
    number.
    """
    if filters_LF is None:
        return codes_BChw
    channels = codes_BChw.shape[1]
    row_F = filters_LF[_nearest(scale / max(1, scales - 1), len(filters_LF))].to(codes_BChw.dtype)
    weight_CC33 = row_F[:-channels].view(channels, channels, _SIDE, _SIDE)
    convolved_BChw = functional.conv2d(codes_BChw, weight_CC33, row_F[-channels:], padding=_SIDE // 2)
    return (1 - _CONVOLUTION_WEIGHT) * codes_BChw + _CONVOLUTION_WEIGHT * convolved_BChw


def _nearest(place: float, count: int) -> int:
    """Return the index of the residual convolution, out of `count` shared ones, that a scale uses.

    `place` is the scale's relative position, from 0 (first) to 1 (last). The convolutions are spread evenly
    over that range, and the nearest is chosen.

    Two of VAR's ten scales lie exactly between two convolutions. Rounding decided which convolution they were
    trained with, so this repeats the operations of `numpy.linspace` in the same order.
    """
    first = 1 / (3 if count == 4 else 2) / count
    step = (1 - first - first) / max(1, count - 1)
    centres = [*(number * step + first for number in range(count - 1)), 1 - first]
    return min(range(count), key=lambda number: abs(centres[number] - place))
