"""Whether a tokenizer garbles an image, as one that knows only shapes does with a photograph.

The PSNR of whole images cannot tell: every tokenizer invents the fine texture of a meadow. But a tokenizer
that suits an image keeps its colours and layout, so thumbnails are compared.

Shapes: B batch, H W pixels.
"""

from __future__ import annotations

from torch import Tensor
from torch.nn.functional import adaptive_avg_pool2d

FOR_PHOTOS = "flowers"
"""The shipped model whose tokenizer suits any photograph."""

LEAST_PSNR = 23.0
"""Of thumbnails, in decibels; `bench/quality/photos.py` measures what the shipped tokenizers reach."""

_SIDE = 16


def thumbnail_psnr(original_BCHW: Tensor, decoded_BCHW: Tensor) -> Tensor:
    """The PSNR [B] in decibels between images in [-1, 1], after both are shrunk to 16x16 pixels."""
    errors_B = adaptive_avg_pool2d(original_BCHW - decoded_BCHW, _SIDE).square().mean(dim=(1, 2, 3))
    return 10 * (4 / errors_B).log10()


def is_garbled(original_1CHW: Tensor, decoded_1CHW: Tensor) -> bool:
    """Whether a reconstruction has lost an image's colours or layout."""
    return bool(thumbnail_psnr(original_1CHW, decoded_1CHW) < LEAST_PSNR)
