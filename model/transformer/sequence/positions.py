"""Compute the multi-scale 3D rotary position embedding (RoPE) of the paper (2.2, eq. 1).

A position has three coordinates: scale, row, column. Text lies on the diagonal (t, t, t), where the embedding
equals ordinary RoPE, however frequencies are assigned to the axes. A cell (i, j) of an H x W grid lies at
C/sqrt(HW) * (i + 0.5), C/sqrt(HW) * (j + 0.5), so that every grid spans the same range.

Shapes: T positions, F frequencies (half the width of a head), N cells of a grid.
"""

from __future__ import annotations

import math

import numpy as np
import numpy.typing as npt
import torch
from torch import Tensor

from nextscale.model.portable_ops import copy_together
from nextscale.model.transformer.config import TransformerConfig
from nextscale.model.transformer.network.cpu_training import Rotation, trains_on_cpu

Positions = npt.NDArray[np.float32]


def text_positions(start: int, count: int) -> Positions:
    """Return the 3D RoPE positions (t, t, t) of `count` text tokens, starting at t = `start`: [count, 3]."""
    return np.repeat(np.arange(start, start + count, dtype=np.float32)[:, None], 3, axis=1)


def grid_positions(height: int, width: int, scale: int, boi: int, config: TransformerConfig) -> Positions:
    """Return the 3D RoPE positions of the cells of one scale, row by row: [height * width, 3].

    Args:
        scale: the number of the scale, with 1 for the coarsest.
        boi: the text position of the image's `<boi>`. Without this offset, the images of a document would
            have the same positions.
    """
    cell = config.coordinate_range / np.sqrt(height * width)
    rows, columns = np.meshgrid(np.arange(height), np.arange(width), indexing="ij")
    in_scale = boi if config.position_offset != "none" else 0
    in_space = boi if config.position_offset == "all" else 0
    coordinates = (
        np.full(height * width, scale + in_scale),
        cell * (rows.ravel() + 0.5) + in_space,
        cell * (columns.ravel() + 0.5) + in_space,
    )
    return np.stack(coordinates, axis=1).astype(np.float32)


def frequency_axes(config: TransformerConfig, device: torch.device | None = None) -> Tensor:
    """Return the axis (0 scale, 1 row, 2 column) that each of the F RoPE frequencies encodes."""
    count = config.head_width // 2
    numbers_F = torch.arange(count, device=device)
    if config.rope_axes == "interleaved":
        return numbers_F % 3
    scale = count // 4
    row = (count - scale) // 2
    return (numbers_F >= scale).long() + (numbers_F >= scale + row)


def rope_frequencies(config: TransformerConfig, device: torch.device) -> tuple[Tensor, Tensor]:
    """Return the axis and the frequency of each of a head's 2F channels, as the CPU computes them."""
    cpu = torch.device("cpu")
    axes, radians = copy_together(
        [frequency_axes(config, cpu).repeat(2), _frequencies(config, cpu).repeat(2)], device
    )
    return axes, radians


def rotations(
    positions_T3: Tensor, config: TransformerConfig, frequencies: tuple[Tensor, Tensor] | None = None
) -> tuple[Tensor, Tensor]:
    """Return the RoPE cosines and sines of 3D positions, as two fp32 tensors [..., T, 2F].

    `frequencies` is the result of `rope_frequencies`, if the caller has kept it.
    """
    axes, radians = frequencies or rope_frequencies(config, positions_T3.device)
    angles = positions_T3.index_select(-1, axes) * radians
    return angles.cos(), angles.sin()


def _frequencies(config: TransformerConfig, device: torch.device) -> Tensor:
    """Return the RoPE frequencies in radians per position, with Llama 3.1's scaling if it is configured.

    Between the short and the long wavelength, that scaling is interpolated linearly in the frequency.
    """
    count = config.head_width // 2
    exponents_F = torch.arange(count, dtype=torch.float32, device=device) / count
    frequencies_F: Tensor = 1.0 / config.rope_theta**exponents_F
    if config.rope_slowdown == 1:
        return frequencies_F
    slow, fast = math.tau / config.rope_long_wave, math.tau / config.rope_short_wave
    kept_F = ((frequencies_F - slow) / (fast - slow)).clamp(0, 1)
    return torch.lerp(frequencies_F / config.rope_slowdown, frequencies_F, kept_F)


def rotate(x: Tensor, cos: Tensor, sin: Tensor) -> Tensor:
    """Apply RoPE to queries or keys [..., T, heads, 2F], given cosines and sines [..., T, 2F]."""
    cos, sin = cos.unsqueeze(-2), sin.unsqueeze(-2)
    if trains_on_cpu(x):
        rotated: Tensor = Rotation.apply(x.float(), cos, sin)
        return rotated
    first, second = x.chunk(2, dim=-1)
    turned = torch.cat([-second, first], dim=-1)
    return (x * cos + turned * sin).to(x.dtype)


def rotate_both(queries: Tensor, keys: Tensor, cos: Tensor, sin: Tensor) -> tuple[Tensor, Tensor]:
    """Apply `rotate` to queries and keys. Uncompiled generation uses 5 operators instead of 12.

    Those round differently, whereas GRPO's reference must have the bits of its policy, even under `no_grad`.
    """
    if torch.compiler.is_compiling() or not torch.is_inference_mode_enabled():
        return rotate(queries, cos, sin), rotate(keys, cos, sin)
    both = torch.cat([queries, keys], dim=-2)
    rotated, sin = both * cos.unsqueeze(-2), sin.unsqueeze(-2).chunk(2, dim=-1)[0]
    (first, second), (new_first, new_second) = both.chunk(2, dim=-1), rotated.chunk(2, dim=-1)
    new_first.addcmul_(second, sin, value=-1)
    new_second.addcmul_(first, sin)
    queries, keys = rotated.to(both.dtype).tensor_split([queries.shape[-2]], dim=-2)
    return queries, keys
