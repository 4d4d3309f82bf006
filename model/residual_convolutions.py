"""Apply the residual convolutions of VAR's tokenizer: φ in algorithms 1 and 2 of arXiv 2404.02905.

Each scale's upsampled codes go through such a convolution before they are added to the sum of all scales. The
tokenizer therefore needs the convolutions, and so does a transformer that reads such sums. Both store them as
a table with one flattened convolution in each row.

Shapes: B batch, C codebook width, h w cells of the finest grid, M maps of an image, L convolutions, F
parameters of one.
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
    return convolve_maps(
        codes_BChw[:, None], filters_LF[choose_filter(scale, scales, len(filters_LF))][None]
    )[:, 0]


def convolve_maps(codes_BMChw: Tensor, filters_MF: Tensor) -> Tensor:
    """Apply each of M residual convolutions to its own map of upsampled codes."""
    maps, channels = codes_BMChw.shape[1:3]
    weights, biases = filters_MF.to(codes_BMChw.dtype).tensor_split([-channels], dim=1)
    weights = weights.reshape(-1, channels, _SIDE, _SIDE)
    convolved = functional.conv2d(
        codes_BMChw.flatten(1, 2), weights, biases.flatten(), padding=_SIDE // 2, groups=maps
    )
    return (1 - _CONVOLUTION_WEIGHT) * codes_BMChw + _CONVOLUTION_WEIGHT * convolved.view_as(codes_BMChw)


def choose_filter(scale: int, scales: int, count: int) -> int:
    """Return the index of the residual convolution, out of `count` shared ones, that a scale uses.

    `scale` counts from 0, and `scales` is their number. The convolutions are spread evenly from the first
    scale to the last, and the nearest is chosen.

    Two of VAR's ten scales lie exactly between two convolutions. Rounding decided which convolution they were
    trained with, so this repeats the operations of `numpy.linspace` in the same order.
    """
    place, first = scale / max(1, scales - 1), 1 / (3 if count == 4 else 2) / count
    step = (1 - first - first) / max(1, count - 1)
    centres = [*(number * step + first for number in range(count - 1)), 1 - first]
    return min(range(count), key=lambda number: abs(centres[number] - place))
