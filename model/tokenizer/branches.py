"""Define the tokenizer's networks: the CNN pixel encoder and decoder, and the ViT semantic decoder.

The CNNs are VQGAN's. The semantic encoders are the published models in `vision.py`.

Shapes: B batch, H W pixels (in the CNN's blocks, rows and columns of their feature map), h w cells of the
finest grid, N number of cells, C channels, P pixel width, S semantic width, D width.
"""

from __future__ import annotations

import math
from collections import OrderedDict
from itertools import pairwise

import torch
from torch import Tensor, nn
from torch.nn import functional

from nextscale.model.tokenizer.config import TokenizerConfig

NORM_EPS = 1e-6


class PixelEncoder(nn.Module):
    """VQGAN's CNN encoder, which maps images to features with one cell per stride x stride pixels."""

    def __init__(self, config: TokenizerConfig) -> None:
        super().__init__()
        groups, kernel = config.norm_groups, config.projection_kernel
        widths = [config.encoder_channels * multiplier for multiplier in config.multipliers]
        self.enter = nn.Sequential(
            nn.PixelUnshuffle(config.stem),
            nn.Conv2d(3 * config.stem**2, config.encoder_channels, 3, padding=1),
        )
        self.levels = nn.ModuleList()
        for width_in, width in pairwise([config.encoder_channels, *widths]):
            coarsest = len(self.levels) == len(widths) - 1
            resize = nn.Identity() if coarsest else _downsample(width)
            self.levels.append(_Level(width_in, width, config.encoder_blocks, coarsest, resize, groups))
        self.middle = _middle(widths[-1], groups)
        self.leave = nn.Sequential(
            nn.GroupNorm(groups, widths[-1], eps=NORM_EPS),
            nn.SiLU(),
            nn.Conv2d(widths[-1], config.latent_channels, 3, padding=1),
        )
        self.project = nn.Conv2d(config.latent_channels, config.pixel_width, kernel, padding=kernel // 2)
        stride = config.cnn_stride
        self.linear = nn.Conv2d(3, config.pixel_width, stride, stride) if config.linear_path else None

    def forward(self, images_BCHW: Tensor) -> Tensor:
        """Encode images [B, 3, H, W] to pixel features [B, P, h, w]."""
        hidden_BDhw: Tensor = self.enter(images_BCHW)
        for level in self.levels:
            hidden_BDhw = level(hidden_BDhw)
        features_BPhw: Tensor = self.project(self.leave(self.middle(hidden_BDhw)))
        return features_BPhw if self.linear is None else features_BPhw + self.linear(images_BCHW)


class PixelDecoder(nn.Module):
    """VQGAN's CNN decoder, which maps quantised pixel features to images."""

    def __init__(self, config: TokenizerConfig) -> None:
        super().__init__()
        groups, kernel = config.norm_groups, config.projection_kernel
        widths = [config.decoder_channels * multiplier for multiplier in reversed(config.multipliers)]
        self.project = nn.Conv2d(config.pixel_width, config.latent_channels, kernel, padding=kernel // 2)
        self.enter = nn.Conv2d(config.latent_channels, widths[0], 3, padding=1)
        self.middle = _middle(widths[0], groups)
        self.levels = nn.ModuleList()
        for width_in, width in pairwise([widths[0], *widths]):
            coarsest, finest = not self.levels, len(self.levels) == len(widths) - 1
            resize = nn.Identity() if finest else _upsample(width)
            self.levels.append(_Level(width_in, width, config.decoder_blocks + 1, coarsest, resize, groups))
        self.leave = nn.Sequential(
            nn.GroupNorm(groups, widths[-1], eps=NORM_EPS),
            nn.SiLU(),
            nn.Conv2d(widths[-1], 3 * config.stem**2, 3, padding=1),
        )
        self.unfold = nn.PixelShuffle(config.stem)
        stride = config.cnn_stride
        self.linear = (
            nn.ConvTranspose2d(config.pixel_width, 3, stride, stride) if config.linear_path else None
        )

    def forward(self, codes_BPhw: Tensor) -> Tensor:
        """Decode quantised pixel features [B, P, h, w] to images [B, 3, H, W]."""
        hidden_BDhw: Tensor = self.middle(self.enter(self.project(codes_BPhw)))
        for level in self.levels:
            hidden_BDhw = level(hidden_BDhw)
        images_BCHW: Tensor = self.unfold(self.leave(hidden_BDhw))
        return images_BCHW if self.linear is None else images_BCHW + self.linear(codes_BPhw)


class _Level(nn.Module):
    """The layers of a CNN at one resolution: residual blocks, optionally with attention, then a resize."""

    def __init__(
        self,
        channels_in: int,
        channels_out: int,
        blocks: int,
        attention: bool,
        resize: nn.Module,
        groups: int,
    ) -> None:
        super().__init__()
        widths_in = [channels_in] + [channels_out] * (blocks - 1)
        self.blocks = nn.ModuleList(_ResidualBlock(width, channels_out, groups) for width in widths_in)
        self.attentions = nn.ModuleList(
            _AttentionBlock(channels_out, groups) if attention else nn.Identity() for _ in widths_in
        )
        self.resize = resize

    def forward(self, features_BCHW: Tensor) -> Tensor:
        for block, attention in zip(self.blocks, self.attentions, strict=True):
            features_BCHW = attention(block(features_BCHW))
        resized_BCHW: Tensor = self.resize(features_BCHW)
        return resized_BCHW


class _ResidualBlock(nn.Module):
    """A residual block of two 3x3 convolutions, each preceded by a group norm and a SiLU."""

    def __init__(self, channels_in: int, channels_out: int, groups: int) -> None:
        super().__init__()
        self.norm1 = nn.GroupNorm(groups, channels_in, eps=NORM_EPS)
        self.conv1 = nn.Conv2d(channels_in, channels_out, 3, padding=1)
        self.norm2 = nn.GroupNorm(groups, channels_out, eps=NORM_EPS)
        self.conv2 = nn.Conv2d(channels_out, channels_out, 3, padding=1)
        same = channels_in == channels_out
        self.shortcut = nn.Identity() if same else nn.Conv2d(channels_in, channels_out, 1)

    def forward(self, features_BCHW: Tensor) -> Tensor:
        hidden_BCHW: Tensor = self.conv1(functional.silu(self.norm1(features_BCHW)))
        hidden_BCHW = self.conv2(functional.silu(self.norm2(hidden_BCHW)))
        sum_BCHW: Tensor = self.shortcut(features_BCHW) + hidden_BCHW
        return sum_BCHW


class _AttentionBlock(nn.Module):
    """A residual block of single-head attention between all cells of the coarsest feature map."""

    def __init__(self, channels: int, groups: int) -> None:
        super().__init__()
        self.norm = nn.GroupNorm(groups, channels, eps=NORM_EPS)
        self.qkv = nn.Conv2d(channels, 3 * channels, 1)
        self.out = nn.Conv2d(channels, channels, 1)

    def forward(self, features_BCHW: Tensor) -> Tensor:
        # Without a head axis and contiguous channels, torch would store the scores of all N x N pairs.
        qkv_B1NC = self.qkv(self.norm(features_BCHW)).flatten(2).transpose(1, 2).unsqueeze(1).contiguous()
        mixed_B1NC = functional.scaled_dot_product_attention(*qkv_B1NC.chunk(3, dim=-1))
        mixed_BCHW: Tensor = self.out(mixed_B1NC.transpose(2, 3).reshape(features_BCHW.shape))
        return features_BCHW + mixed_BCHW


def _middle(channels: int, groups: int) -> nn.Sequential:
    """Build a CNN's middle section at the coarsest resolution: residual, attention and residual block."""
    return nn.Sequential(
        _ResidualBlock(channels, channels, groups),
        _AttentionBlock(channels, groups),
        _ResidualBlock(channels, channels, groups),
    )


def _downsample(channels: int) -> nn.Sequential:
    """Build a strided convolution that halves the rows and columns of a feature map.

    It pads only on the right and at the bottom, so that cells stay aligned with pixels.
    """
    pad, conv = nn.ZeroPad2d((0, 1, 0, 1)), nn.Conv2d(channels, channels, 3, stride=2)
    return nn.Sequential(OrderedDict[str, nn.Module](pad=pad, conv=conv))


def _upsample(channels: int) -> nn.Sequential:
    """Build a layer that doubles the rows and columns by repetition, followed by a 3x3 convolution."""
    repeat, conv = nn.Upsample(scale_factor=2.0), nn.Conv2d(channels, channels, 3, padding=1)
    return nn.Sequential(OrderedDict[str, nn.Module](repeat=repeat, conv=conv))


class SemanticDecoder(nn.Module):
    """A small ViT that predicts the teacher's features [B, N, D] from semantic codes [B, S, h, w].

    It works on any grid. With a learned position table, as in TokenFlow, it also has a class token.
    """

    def __init__(self, config: TokenizerConfig) -> None:
        super().__init__()
        width = config.semantic_decoder_width
        self.embed = nn.Linear(config.semantic_width, width)
        count = config.semantic_decoder_patches
        self.positions_ND = nn.Parameter(0.02 * torch.randn(count, width)) if count else None
        self.class_D = nn.Parameter(0.02 * torch.randn(width)) if count else None
        self.blocks = nn.ModuleList(
            nn.TransformerEncoderLayer(
                width,
                config.semantic_decoder_heads,
                dim_feedforward=4 * width,
                dropout=0.0,
                activation="gelu",
                layer_norm_eps=1e-6,
                batch_first=True,
                norm_first=True,
            )
            for _ in range(config.semantic_decoder_layers)
        )
        self.norm = nn.LayerNorm(width, eps=1e-6)
        self.head = nn.Sequential(nn.Linear(width, width), nn.Tanh(), nn.Linear(width, config.teacher_width))

    def forward(self, codes_BShw: Tensor) -> Tensor:
        """Predict the teacher's features [B, N, D] from semantic codes, in row-major patch order."""
        rows, columns = codes_BShw.shape[-2:]
        hidden_BND: Tensor = self.embed(codes_BShw.flatten(2).transpose(1, 2))
        if self.positions_ND is None or self.class_D is None:
            hidden_BND = hidden_BND + sincos_positions(rows, columns, hidden_BND.shape[-1]).to(hidden_BND)
        else:
            hidden_BND = hidden_BND + learned_positions(self.positions_ND, rows, columns)
            hidden_BND = torch.cat([self.class_D.expand(len(hidden_BND), 1, -1), hidden_BND], dim=1)
        for block in self.blocks:
            hidden_BND = block(hidden_BND)
        features_BND: Tensor = self.head(self.norm(hidden_BND[:, -rows * columns :]))
        return features_BND


def sincos_positions(rows: int, columns: int, width: int) -> Tensor:
    """Return fixed 2D sine-cosine position embeddings [rows * columns, width], half the channels per axis."""
    frequencies = 10000.0 ** -(torch.arange(width // 4) / (width // 4))
    row_RF = torch.arange(rows)[:, None] * frequencies
    column_CF = torch.arange(columns)[:, None] * frequencies
    row_RD = torch.cat([row_RF.sin(), row_RF.cos()], dim=1)[:, None].expand(-1, columns, -1)
    column_CD = torch.cat([column_CF.sin(), column_CF.cos()], dim=1)[None].expand(rows, -1, -1)
    return torch.cat([row_RD, column_CD], dim=2).flatten(0, 1)


def learned_positions(table_ND: Tensor, rows: int, columns: int) -> Tensor:
    """Resize a learned position table for a square grid to another grid, bicubically: [rows * columns, D].

    As in DINO and TokenFlow, this resizes by the factor (rows + 0.1) / side rather than to the exact size,
    which would sample other positions.
    """
    side = math.isqrt(len(table_ND))
    if (rows, columns) == (side, side):
        return table_ND
    square_1Dss = table_ND.T.reshape(1, -1, side, side)
    factors = ((rows + 0.1) / side, (columns + 0.1) / side)
    enlarged_1Drc = functional.interpolate(square_1Dss, scale_factor=factors, mode="bicubic")
    assert enlarged_1Drc.shape[-2:] == (rows, columns)
    return enlarged_1Drc.flatten(2)[0].T
