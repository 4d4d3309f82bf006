"""Attention over short documents for training on a CPU: plain products, a tile of queries at a time.

Shapes: T positions of a pack, q queries and s keys of a tile, H heads, G key and value heads, R = H / G,
D width of a head.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from itertools import pairwise
from typing import Any

import torch
from torch import Tensor
from torch.autograd.function import once_differentiable

from nextscale.model.transformer.layout import PackedBatch

LONGEST_TILED = 1024
"""Positions of a document. Tiles keep their probabilities, which beyond this outweigh other activations."""
_TILE = 64
"""Steps share a tile of up to so many queries. Smaller tiles skip more of the mask, in slower products."""


@dataclass(frozen=True)
class Tile:
    """Consecutive steps of a document, and the keys up to their end. One step alone needs no mask."""

    queries: slice
    keys: slice
    mask_q1q: Tensor | None
    """Added to the scores of the tile's own positions: 0 or minus infinity."""


def tiles(batch: PackedBatch) -> Iterator[Tile]:
    """Tiles that cover every pair of a query and a key that `layout.allowed` allows."""
    steps = batch.step_T.tolist()
    for start, stop in batch.spans:
        bounds = [start, *(at for at in range(start + 1, stop) if steps[at] != steps[at - 1]), stop]
        cuts = [start]
        for first, end in pairwise(bounds):
            if first > cuts[-1] and end - cuts[-1] > _TILE:
                cuts.append(first)
        for first, end in pairwise([*cuts, stop]):
            mask_q1q = None
            if steps[first] != steps[end - 1]:
                step_q = batch.step_T[first:end]
                mask_q1q = torch.where(step_q <= step_q[:, None, None], 0.0, -torch.inf)
            yield Tile(slice(first, end), slice(start, end), mask_q1q)


class TiledAttention(torch.autograd.Function):
    """(queries [T, H, D], keys and values [T, G, D], tiles) -> [T, H, D]; zeros outside the tiles.

    Unlike torch's kernel, it skips most of what the mask forbids, and computes no score twice.
    """

    @staticmethod
    def forward(ctx: Any, q_THD: Tensor, k_TGD: Tensor, v_TGD: Tensor, tiled: list[Tile]) -> Tensor:
        groups, width = k_TGD.shape[1:]
        q_GTRD = _by_group(q_THD, groups).mul_(width**-0.5)
        k_GTD, v_GTD = (x.transpose(0, 1).contiguous() for x in (k_TGD, v_TGD))
        mixed_THD = q_THD.new_zeros(q_THD.shape)
        mixed_GTRD, probabilities = mixed_THD.unflatten(1, (groups, -1)).transpose(0, 1), []
        for tile in tiled:
            q_GqRD = q_GTRD[:, tile.queries]
            scores = torch.bmm(q_GqRD.flatten(1, 2), k_GTD[:, tile.keys].mT)  # [G, q * R, s]
            if tile.mask_q1q is not None:
                scores.unflatten(1, q_GqRD.shape[1:3])[..., -len(tile.mask_q1q) :].add_(tile.mask_q1q)
            probabilities.append(torch.softmax(scores, 2, out=scores))
            mixed_GTRD[:, tile.queries] = torch.bmm(scores, v_GTD[:, tile.keys]).view_as(q_GqRD)
        ctx.save_for_backward(q_GTRD, k_GTD, v_GTD, *probabilities)
        ctx.tiles = tiled
        return mixed_THD

    @staticmethod
    @once_differentiable
    def backward(ctx: Any, upstream_THD: Tensor) -> tuple[Tensor, Tensor, Tensor, None]:
        q_GTRD, k_GTD, v_GTD, *probabilities = ctx.saved_tensors
        groups, _, width = k_GTD.shape
        upstream_GTRD = _by_group(upstream_THD, groups)
        dq_THD = upstream_THD.new_zeros(upstream_THD.shape)
        dq_GTRD = dq_THD.unflatten(1, (groups, -1)).transpose(0, 1)
        dk_GTD, dv_GTD = torch.zeros_like(k_GTD), torch.zeros_like(v_GTD)
        for tile, weights in zip(ctx.tiles, probabilities, strict=True):
            q_GqRD, upstream = q_GTRD[:, tile.queries], upstream_GTRD[:, tile.queries].flatten(1, 2)
            dv_GTD[:, tile.keys].add_(torch.bmm(weights.mT, upstream))
            scores = torch.bmm(upstream, v_GTD[:, tile.keys].mT)
            torch.ops.aten._softmax_backward_data.out(scores, weights, 2, weights.dtype, grad_input=scores)
            dk_GTD[:, tile.keys].add_(torch.bmm(scores.mT, q_GqRD.flatten(1, 2)))
            dq_GqRD = torch.bmm(scores, k_GTD[:, tile.keys]).view_as(q_GqRD)
            torch.mul(dq_GqRD, width**-0.5, out=dq_GTRD[:, tile.queries])
        return dq_THD, dk_GTD.transpose(0, 1).contiguous(), dv_GTD.transpose(0, 1).contiguous(), None


def _by_group(x_THD: Tensor, groups: int) -> Tensor:
    """A copy as [G, T, R, D], in which the heads that share their keys are rows of one matrix."""
    return x_THD.unflatten(1, (groups, -1)).transpose(0, 1).clone(memory_format=torch.contiguous_format)
