"""The residual convolutions of VAR's tokenizer: φ in algorithms 1 and 2 of arXiv 2404.02905.

They lie between a scale's enlarged codes and the sum of all scales, so the tokenizer needs them, and so does
a transformer that reads such sums. Both store them as a table with one convolution in each row.

Shapes: B batch, C codebook width, h w cells of the finest grid, L convolutions, F numbers of one.
"""

from __future__ import annotations

import torch
from torch import Tensor
from torch.nn import functional

_SIDE = 3
_SHARE = 0.5
"""Of the convolution in the result; the codes themselves are the rest."""


def filter_width(channels: int) -> int:
    """F: the numbers of one convolution."""
    return channels * (channels * _SIDE**2 + 1)


def as_row(weight_CC33: Tensor, bias_C: Tensor) -> Tensor:
    """A convolution as a row [F] of the table."""
    return torch.cat([weight_CC33.flatten(), bias_C])


def convolve(codes_BChw: Tensor, filters_LF: Tensor | None, scale: int, scales: int) -> Tensor:
    """What the enlarged codes of `scale`, counted from 0 of `scales`, add to the sum of all scales."""
    if filters_LF is None:
        return codes_BChw
    channels = codes_BChw.shape[1]
    row_F = filters_LF[_nearest(scale / max(1, scales - 1), len(filters_LF))].to(codes_BChw.dtype)
    weight_CC33 = row_F[:-channels].view(channels, channels, _SIDE, _SIDE)
    convolved_BChw = functional.conv2d(codes_BChw, weight_CC33, row_F[-channels:], padding=_SIDE // 2)
    return (1 - _SHARE) * codes_BChw + _SHARE * convolved_BChw


def _nearest(place: float, count: int) -> int:
    """Which of `count` convolutions, spread evenly over 0..1, is nearest to a place.

    Of VAR's ten scales, two lie exactly between two convolutions. Rounding decided which one they were
    trained with, so these operations are those of `numpy.linspace`, in its order.
    """
    first = 1 / (3 if count == 4 else 2) / count
    step = (1 - first - first) / max(1, count - 1)
    centres = [*(number * step + first for number in range(count - 1)), 1 - first]
    return min(range(count), key=lambda number: abs(centres[number] - place))
