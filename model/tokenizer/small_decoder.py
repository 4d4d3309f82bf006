"""Define a small CNN that approximates the decoder of a published autoencoder, for rollouts and previews.

Most of a published decoder's work is at the full resolution. This network does nearly all of its work at an
eighth to a half of it, and enlarges feature maps by rearranging channels. The paper has no such decoder.

Shapes: B batch, P latent channels, h w cells of the finest grid, C channels, H W pixels.
"""

from __future__ import annotations

from collections.abc import Sequence

import torch
from torch import Tensor, nn
from torch.nn.functional import silu


class SmallDecoder(nn.Module):
    """A decoder from an autoencoder's scaled latents to images, with the interface of `LatentDecoder`.

    Args:
        latent_channels: the number of channels of the latents.
        widths: the number of channels at each resolution. The first resolution is that of the latents, each
            further one is twice as high, and the images have twice the last.
        blocks: the number of residual blocks at each resolution.
    """

    def __init__(self, latent_channels: int, widths: Sequence[int], blocks: Sequence[int]) -> None:
        super().__init__()
        layers: list[nn.Module] = [nn.Conv2d(latent_channels, widths[0], 3, padding=1)]
        for width, count, next_width in zip(widths, blocks, [*widths[1:], 3], strict=True):
            layers += [_ResidualBlock(width) for _ in range(count)]
            layers += [nn.Conv2d(width, 4 * next_width, 3, padding=1), nn.PixelShuffle(2)]
        self.layers = nn.Sequential(*layers)

    def forward(self, latents_BPhw: Tensor) -> Tensor:
        """Decode scaled latents to images [B, 3, H, W] in about [-1, 1]."""
        images_BCHW: Tensor = self.layers(latents_BPhw.contiguous(memory_format=torch.channels_last))
        return images_BCHW


class _ResidualBlock(nn.Module):
    def __init__(self, width: int) -> None:
        super().__init__()
        self.first = nn.Conv2d(width, width, 3, padding=1)
        self.second = nn.Conv2d(width, width, 3, padding=1)
        nn.init.zeros_(self.second.weight)

    def forward(self, features_BCHW: Tensor) -> Tensor:
        residual_BCHW: Tensor = self.second(silu(self.first(features_BCHW)))
        return features_BCHW + residual_BCHW
