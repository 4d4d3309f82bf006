"""Inpainting without training: while an image is generated, its codes outside a mask follow a given image.

Codes are residual and coarse ones cover the whole image, so the given image's own codes do not fit after
those that were drawn. Instead, each scale aims at what the codes so far still lack of its features. In each
cell, that vector and the drawn code are mixed by the cell's masked share, and quantised again.

Shapes: C codebook width, H W pixels, h w cells of the finest grid, L cells of a scale, N codes so far,
V codebook rows, K = C + 1.
"""

from __future__ import annotations

import torch
from torch import Tensor
from torch.nn.functional import interpolate, pad

from nextscale.model.scales import ScaleSchedule
from nextscale.model.tokenizer.quantizer import full_float32, nearest_codes, ranking_rows, shrink
from nextscale.model.tokenizer.tokenizer import ImageTokenizer


class Inpainting:
    """A `Request.revise` for one image. It keeps no state, so any number of samples can share it.

    Args:
        image_1CHW: in [-1, 1] and in the schedule's size.
        mask_HW: 1 where the image is generated, 0 where it stays.
    """

    @torch.no_grad()
    def __init__(
        self, tokenizer: ImageTokenizer, image_1CHW: Tensor, mask_HW: Tensor, schedule: ScaleSchedule
    ) -> None:
        self._quantizer, self._schedule = tokenizer.quantizer, schedule
        self._codebook_VC = tokenizer.codebook()
        device = self._codebook_VC.device
        self._features_1Chw = tokenizer.features(image_1CHW.to(device)).float()
        self._mask_11hw = interpolate(mask_HW[None, None].float(), schedule.grids[-1], mode="area").to(device)
        weights_C = torch.ones_like(self._codebook_VC[0])
        weights_C[tokenizer.config.semantic_width :] = tokenizer.config.pixel_distance_weight
        self._rows_VK = ranking_rows(self._codebook_VC, weights_C)

    @torch.no_grad()
    def __call__(self, codes_N: Tensor, drawn_L: Tensor) -> Tensor:
        """The codes [L] of the next scale, given those so far and those that were drawn; all on the CPU."""
        schedule, device = self._schedule, self._codebook_VC.device
        done = schedule.starts.index(len(codes_N))
        lacking_1Chw = self._features_1Chw
        if done:
            codes_1N = pad(codes_N, (0, schedule.tokens - len(codes_N)))[None].to(device)
            lacking_1Chw = lacking_1Chw - self._quantizer.features(codes_1N, schedule.grids, done)
        masked_L1 = shrink(self._mask_11hw, schedule.grids[done])[0]
        # The mean over the unmasked part of each cell. With unit codes, only its direction counts.
        outside_LC = shrink(lacking_1Chw * (1 - self._mask_11hw), schedule.grids[done])[0]
        outside_LC = self._quantizer.prepare(outside_LC / (1 - masked_L1).clamp(min=1e-6))
        # The first code sets the colour of the whole canvas; any share of a drawn one would tint the mask.
        drawn_share_L1 = masked_L1 if done else (masked_L1 > 0.999).float()
        mixed_LC = outside_LC.lerp(self._codebook_VC[drawn_L.to(device)], drawn_share_L1)
        with full_float32(device):
            return nearest_codes(self._quantizer.prepare(mixed_LC), self._rows_VK)[0].cpu()
