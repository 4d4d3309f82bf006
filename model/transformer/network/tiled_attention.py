"""Compute attention over short documents for CPU training, with plain products over tiles of queries.

Shapes: T positions of a pack, q queries and s keys of a tile, H heads, G key and value heads, R = H / G, Q =
q * R, D width of a head.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass
from itertools import accumulate, pairwise
from typing import Any

import torch
from torch import Tensor
from torch.autograd.function import once_differentiable

from nextscale.model.transformer.sequence.layout import PackedBatch

LONGEST_TILED = 1024
"""The maximum length of a document for tiled attention.

Tiles store their attention probabilities, which for longer documents outweigh all other activations.
"""
_MAX_MASKED_PAIRS = 4096
"""The maximum number of masked-out (query, key) pairs that one tile of attention may compute and discard.

Beyond this number a new tile starts, because that many pairs cost about as much as another tile.
"""
_SOFTMAX_BACKWARD = torch.ops.aten._softmax_backward_data.out


@dataclass(frozen=True)
class Tile:
    """A range of one document's queries and the keys up to its end, whose attention is computed at once.

    The queries cover whole steps, which are sets of positions that attend to one another, such as a text
    token or a scale. A tile with a single step needs no mask.
    """

    queries: slice
    keys: slice
    mask_q1q: Tensor | None
    """The additive mask (0 or minus infinity) among the tile's own positions, or None if none is needed."""


def tiles(batch: PackedBatch) -> Iterator[Tile]:
    """Yield tiles that together cover every (query, key) pair that a pack's attention mask allows."""
    steps = batch.step_T.tolist()
    for start, stop in batch.spans:
        bounds = [start + at for at in _find_bounds(steps[start:stop])]
        cuts, masked = [start], 0
        for first, end in pairwise(bounds):
            masked += (first - cuts[-1]) * (end - first)
            if masked > _MAX_MASKED_PAIRS:
                cuts.append(first)
                masked = 0
        for first, end in pairwise([*cuts, stop]):
            mask_q1q = None
            if len(set(steps[first:end])) > 1:
                step_q = batch.step_T[first:end]
                mask_q1q = torch.where(step_q <= step_q[:, None, None], 0.0, -torch.inf)
            yield Tile(slice(first, end), slice(start, end), mask_q1q)


def _find_bounds(steps: list[int]) -> list[int]:
    """Return the offsets at which a document may be split, because no earlier position attends across them.

    The passes of a scale are interleaved, so there is no such offset within a scale.
    """
    latest, earliest = list(accumulate(steps, max)), list(accumulate(reversed(steps), min))[::-1]
    return [0, *(at for at in range(1, len(steps)) if latest[at - 1] < earliest[at]), len(steps)]


class TiledAttention(torch.autograd.Function):
    """Masked attention computed tile by tile, with a hand-written backward pass.

    It maps (queries [T, H, D], keys and values [T, G, D], tiles) to [T, H, D], with zeros outside the tiles.
    Unlike torch's kernel, it skips most masked pairs, and computes no score twice.
    """

    @staticmethod
    def forward(ctx: Any, q_THD: Tensor, k_TGD: Tensor, v_TGD: Tensor, tiled: list[Tile]) -> Tensor:
        """Attend tile by tile, and save each tile's probabilities for the backward pass."""
        groups, width = k_TGD.shape[1:]
        k_GDT, v_GTD, nothing = k_TGD.permute(1, 2, 0), v_TGD.transpose(0, 1), q_THD.new_zeros(())
        probabilities, mixed = [], []
        for tile, q_GQD in zip(tiled, _split(q_THD, groups, tiled), strict=True):
            scores_GQs = torch.baddbmm(nothing, q_GQD, k_GDT[..., tile.keys], beta=0, alpha=width**-0.5)
            if tile.mask_q1q is not None:
                own = len(tile.mask_q1q)
                torch.unflatten(scores_GQs, 1, (own, -1))[..., -own:].add_(tile.mask_q1q)
            probabilities.append(torch.softmax(scores_GQs, 2, out=scores_GQs))
            mixed.append(torch.bmm(scores_GQs, v_GTD[:, tile.keys]))
        ctx.save_for_backward(q_THD, k_TGD, v_TGD, *probabilities)
        ctx.tiles = tiled
        return _join_tiles(mixed, q_THD)

    @staticmethod
    @once_differentiable
    def backward(ctx: Any, upstream_THD: Tensor) -> tuple[Tensor, Tensor, Tensor, None]:
        """Return the gradients of the queries, the keys and the values."""
        q_THD, k_TGD, v_TGD, *probabilities = ctx.saved_tensors
        groups, width = k_TGD.shape[1:]
        k_GTD, v_GDT, nothing = k_TGD.transpose(0, 1), v_TGD.permute(1, 2, 0), q_THD.new_zeros(())
        dk_TGD, dv_TGD, dq = k_TGD.new_zeros(k_TGD.shape), v_TGD.new_zeros(v_TGD.shape), []
        dk_GTD, dv_GTD = dk_TGD.transpose(0, 1), dv_TGD.transpose(0, 1)
        pieces = (_split(x_THD, groups, ctx.tiles) for x_THD in (q_THD, upstream_THD))
        for tile, weights_GQs, q_GQD, upstream_GQD in zip(ctx.tiles, probabilities, *pieces, strict=True):
            dv_GTD[:, tile.keys].baddbmm_(weights_GQs.mT, upstream_GQD)
            scores_GQs = torch.bmm(upstream_GQD, v_GDT[..., tile.keys])
            _SOFTMAX_BACKWARD(scores_GQs, weights_GQs, 2, weights_GQs.dtype, grad_input=scores_GQs)
            dk_GTD[:, tile.keys].baddbmm_(scores_GQs.mT, q_GQD, alpha=width**-0.5)
            dq.append(torch.baddbmm(nothing, scores_GQs, k_GTD[:, tile.keys], beta=0, alpha=width**-0.5))
        return _join_tiles(dq, q_THD), dk_TGD, dv_TGD, None


def _split(x_THD: Tensor, groups: int, tiled: list[Tile]) -> tuple[Tensor, ...]:
    """Split [T, H, D] into one tensor [G, Q, D] per tile, stacking the heads that share keys as rows."""
    shared = x_THD.shape[1] // groups
    rows = torch.unflatten(x_THD[: tiled[-1].queries.stop], 1, (groups, shared)).transpose(0, 1).flatten(1, 2)
    return torch.split(rows, [shared * (tile.queries.stop - tile.queries.start) for tile in tiled], dim=1)


def _join_tiles(pieces: list[Tensor], like_THD: Tensor) -> Tensor:
    """Reassemble the per-tile tensors of `_split` into [T, H, D], with zeros at padding positions."""
    groups, _, width = pieces[0].shape
    shared, x_THD = like_THD.shape[1] // groups, like_THD.new_empty(like_THD.shape)
    x_GTRD, at = torch.unflatten(x_THD, 1, (groups, shared)).transpose(0, 1), 0
    for piece_GQD in pieces:
        piece_GqRD = piece_GQD.view(groups, -1, shared, width)
        x_GTRD[:, at : at + piece_GqRD.shape[1]] = piece_GqRD
        at += piece_GqRD.shape[1]
    x_THD[at:] = 0
    return x_THD
