"""Detect that a tokenizer garbles an image, as a tokenizer trained only on shapes does with a photograph.

The PSNR of full-size images cannot show this, because every tokenizer invents fine texture, such as a
meadow's. A tokenizer that suits an image does preserve its colours and layout, so thumbnails are compared
instead.

Shapes: B batch, H W pixels.
"""

from __future__ import annotations

from torch import Tensor

from nextscale.model.portable_ops import resize_by_area

FOR_PHOTOS = "flowers-v2"
"""The name of the shipped model whose tokenizer suits any photograph."""

LEAST_PSNR = 23.0
"""The thumbnail PSNR, in decibels, below which a reconstruction counts as garbled.

`bench/quality/photos.py` measures the values that the shipped tokenizers reach.
"""

_SIDE = 16


def thumbnail_psnr(original_BCHW: Tensor, decoded_BCHW: Tensor) -> Tensor:
    """Return the PSNR [B] in decibels between images in [-1, 1], after shrinking both to 16x16 pixels."""
    errors_B = resize_by_area(original_BCHW - decoded_BCHW, (_SIDE, _SIDE)).square().mean(dim=(1, 2, 3))
    return 10 * (4 / errors_B).log10()


def is_garbled(original_1CHW: Tensor, decoded_1CHW: Tensor) -> bool:
    """Return whether a reconstruction has lost the image's colours or layout, judged by thumbnail PSNR."""
    return bool(thumbnail_psnr(original_1CHW, decoded_1CHW) < LEAST_PSNR)
