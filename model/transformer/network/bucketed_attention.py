"""Compute attention over a pack with torch's memory-efficient kernel, in a few calls.

GPUs before Ampere train with this attention, because FlexAttention does not use their tensor cores. Any GPU
reads prompts with it, because it needs no compilation. The kernel computes every pair of positions that it is
given. Documents of similar length are therefore padded to one length and batched, which is called a bucket.

Shapes: T positions of a pack, U positions of all buckets, B documents of a bucket, L padded length of a
bucket, H heads, G key and value heads, D width of a head.
"""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np
import torch
from torch import Tensor
from torch.nn.functional import pad, scaled_dot_product_attention

from nextscale.model.autocast import cast_for_autocast
from nextscale.model.portable_ops import copy_to_device
from nextscale.model.transformer.sequence.layout import PackedBatch

_MIN_FILL = 0.75
"""The least length of a document, as a fraction of the longest document in its bucket."""

_SHORT = 128
"""The length up to which documents share one bucket, because launches cost more than their padding."""

_ALIGNMENT = 8
"""The kernel needs head widths and mask rows whose lengths are multiples of this number."""

Span = tuple[int, int]


class BucketedAttention:
    """An attention function that makes one call of `scaled_dot_product_attention` for each bucket."""

    def __init__(self, batch: PackedBatch) -> None:
        length, device = len(batch.step_T), batch.step_T.device
        self._shapes: list[tuple[int, int]] = []
        sources, is_real = [], []
        for spans in group_by_length(batch.spans):
            starts_B1, stops_B1 = np.array(spans).T[:, :, None]
            places_BL = starts_B1 + np.arange(_round_up(int((stops_B1 - starts_B1).max())))
            self._shapes.append(places_BL.shape)
            # Padding repeats a document's last position, so that no query is left without a key.
            sources.append(np.minimum(places_BL, stops_B1 - 1).ravel())
            is_real.append((places_BL < stops_B1).ravel())
        sources_U, is_real_U = np.concatenate(sources), np.concatenate(is_real)
        results_T = np.full(length, len(sources_U))  # The pack's own padding reads an appended row of zeros.
        results_T[sources_U[is_real_U]] = np.flatnonzero(is_real_U)
        self._sources_U, self._results_T, self._is_real_U = (
            copy_to_device(torch.from_numpy(one), device) for one in (sources_U, results_T, is_real_U)
        )
        self._step_U = batch.step_T[self._sources_U]
        self._masks: dict[torch.dtype, list[Tensor]] = {}

    def __call__(self, _layer: int, queries: Tensor, keys: Tensor, values: Tensor, /) -> Tensor:
        """Compute attention within each document, [T, heads, D] -> [T, H, D]. Padding positions get zeros."""
        _, heads, width = queries.shape
        inputs = [self._gather(cast_for_autocast(x), heads) for x in (queries, keys, values)]
        mixed, masks = [], self._get_masks(inputs[0][0].dtype)
        for *bucket, mask_B1LL in zip(*inputs, masks, strict=True):
            q_BHLD, k_BHLD, v_BHLD = (x_BLHD.transpose(1, 2) for x_BLHD in bucket)
            mixed_BHLD = scaled_dot_product_attention(q_BHLD, k_BHLD, v_BHLD, mask_B1LL, scale=width**-0.5)
            mixed.append(mixed_BHLD.transpose(1, 2).flatten(0, 1))
        mixed_UHD = torch.cat([*mixed, torch.zeros_like(mixed[0][:1])])
        return mixed_UHD.index_select(0, self._results_T)[..., :width]

    def _gather(self, x_TGD: Tensor, heads: int) -> list[Tensor]:
        """Arrange queries, keys or values as one tensor [B, L, H, D] per bucket, with D padded."""
        x_UGD = x_TGD.index_select(0, self._sources_U)
        _, own_heads, width = x_UGD.shape
        if width % _ALIGNMENT:
            x_UGD = pad(x_UGD, (0, -width % _ALIGNMENT))
        # With fewer key heads than query heads, older versions of torch would store all scores instead.
        return self._split(x_UGD[:, :, None].expand(-1, -1, heads // own_heads, -1).flatten(1, 2))

    def _split(self, x_U: Tensor) -> list[Tensor]:
        """Split a tensor [U, ...] into one view [B, L, ...] per bucket."""
        parts = torch.split(x_U, [count * length for count, length in self._shapes])
        return [torch.unflatten(part, 0, shape) for part, shape in zip(parts, self._shapes, strict=True)]

    def _get_masks(self, dtype: torch.dtype) -> list[Tensor]:
        """Return each bucket's additive mask [B, 1, L, L]. torch converts boolean masks in each layer."""
        if dtype not in self._masks:
            self._masks[dtype] = []
            for step_BL, is_real_BL in zip(
                self._split(self._step_U), self._split(self._is_real_U), strict=True
            ):
                is_hidden_BLL = (step_BL[:, None] > step_BL[:, :, None]) | ~is_real_BL[:, None]
                mask_BLL = torch.zeros_like(is_hidden_BLL, dtype=dtype).masked_fill_(
                    is_hidden_BLL, -torch.inf
                )
                self._masks[dtype].append(mask_BLL[:, None])
        return self._masks[dtype]


def group_by_length(spans: Sequence[Span]) -> list[list[Span]]:
    """Group documents, given as (first position, one past the last), into buckets of similar length."""
    buckets: list[list[Span]] = []
    longest = 0
    for start, stop in sorted(spans, key=lambda span: span[0] - span[1]):
        if not buckets or (longest > _SHORT and stop - start < _MIN_FILL * longest):
            buckets.append([])
            longest = stop - start
        buckets[-1].append((start, stop))
    return buckets


def _round_up(length: int) -> int:
    return length + -length % _ALIGNMENT
