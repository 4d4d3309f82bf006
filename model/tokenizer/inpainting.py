"""Inpaint without training, by steering the generated codes outside a mask towards a given image.

Codes are residual, and coarse codes cover the whole image, so the given image's own codes do not fit after
sampled ones. Instead, each scale targets the difference between the given image's features and the sum of the
codes so far. In each cell, that vector and the sampled code are mixed according to the masked fraction of the
cell, and quantised again.

Shapes: C codebook width, H W pixels, h w cells of the finest grid, L cells of a scale, N codes so far, V
codebook rows, K = C + 1.
"""

from __future__ import annotations

import torch
from torch import Tensor
from torch.nn.functional import pad

from nextscale.model.portable_ops import resize_by_area
from nextscale.model.scales import ScaleSchedule
from nextscale.model.tokenizer.quantizer import full_float32, nearest_codes, ranking_rows, shrink
from nextscale.model.tokenizer.tokenizer import ImageTokenizer


class Inpainting:
    """A `Request.revise` callback that keeps a generated image close to a given image outside a mask.

    It keeps no state between calls, so any number of samples can share it.

    Args:
        image_1CHW: the given image, in [-1, 1] and at the schedule's size.
        mask_HW: 1 where the image is generated, and 0 where the given image is kept.
    """

    @torch.no_grad()
    def __init__(
        self, tokenizer: ImageTokenizer, image_1CHW: Tensor, mask_HW: Tensor, schedule: ScaleSchedule
    ) -> None:
        self._quantizer, self._schedule = tokenizer.quantizer, schedule
        self._codebook_VC = tokenizer.codebook()
        device = self._codebook_VC.device
        self._features_1Chw = tokenizer.features(image_1CHW.to(device)).float()
        self._mask_11hw = resize_by_area(mask_HW[None, None].float(), schedule.grids[-1]).to(device)
        weights_C = torch.ones_like(self._codebook_VC[0])
        weights_C[tokenizer.config.semantic_width :] = tokenizer.config.pixel_distance_weight
        self._rows_VK = ranking_rows(self._codebook_VC, weights_C)

    @torch.no_grad()
    def __call__(self, codes_N: Tensor, drawn_L: Tensor) -> Tensor:
        """Return the revised codes [L] of the next scale, given the codes so far and the newly sampled codes.

        The arguments and the result are on the CPU.
        """
        schedule, device = self._schedule, self._codebook_VC.device
        done = schedule.starts.index(len(codes_N))
        lacking_1Chw = self._features_1Chw
        if done:
            codes_1N = pad(codes_N, (0, schedule.tokens - len(codes_N)))[None].to(device)
            lacking_1Chw = lacking_1Chw - self._quantizer.features(codes_1N, schedule.grids, done)
        masked_L1 = shrink(self._mask_11hw, schedule.grids[done])[0]
        # Average over the unmasked part of each cell. With unit codes, only the direction matters.
        outside_LC = shrink(lacking_1Chw * (1 - self._mask_11hw), schedule.grids[done])[0]
        outside_LC = self._quantizer.prepare(outside_LC / (1 - masked_L1).clamp(min=1e-6))
        # The first code sets the colour of the whole image, so mixing in a sampled code would tint it.
        drawn_share_L1 = masked_L1 if done else (masked_L1 > 0.999).float()
        mixed_LC = outside_LC.lerp(self._codebook_VC[drawn_L.to(device)], drawn_share_L1)
        with full_float32(device):
            return nearest_codes(self._quantizer.prepare(mixed_LC), self._rows_VK)[0].cpu()
