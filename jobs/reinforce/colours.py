"""Describe the colours of images as unit vectors, for the reward `colours`.

Shapes: B images, N pixels, K bins of one channel, D = K ** 3 bins of a histogram.
"""

from __future__ import annotations

from collections.abc import Iterable

import numpy as np
import torch
from PIL import Image
from torch import Tensor

_SIDE, _BINS = 32, 4

_SPREAD = 0.2
"""The standard deviation of the pixels' Gaussian weights around the centre, as a fraction of the side."""


def embed_colours(images: Iterable[Image.Image]) -> Tensor:
    """Return the square roots [B, D] of the images' RGB histograms, in which the centre counts most.

    The dot product of two rows is the Bhattacharyya coefficient: 1 for the same colours, and 0 for no common
    colour. A pixel is shared between the nearest bins, so similar colours overlap.
    """
    small = [np.asarray(one.convert("RGB").resize((_SIDE, _SIDE), Image.Resampling.BOX)) for one in images]
    levels_BN3 = torch.from_numpy(np.stack(small)).flatten(1, 2) / 255 * (_BINS - 1)
    shares_BN3K = (1 - (levels_BN3[..., None] - torch.arange(_BINS)).abs()).clamp(min=0)
    bell = (-0.5 * (torch.linspace(-0.5, 0.5, _SIDE) / _SPREAD).square()).exp()
    weights_N = bell.outer(bell).flatten() / bell.sum().square()
    return torch.einsum("n,inr,ing,inb->irgb", weights_N, *shares_BN3K.unbind(2)).flatten(1).sqrt()
