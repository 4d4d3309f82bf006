"""Attention over packed documents in training.

The decoder calls attention as `attend(layer, queries, keys, values)` and knows nothing about masks.
`layout.allowed` is the rule, applied with a mask per document on CPUs and with FlexAttention over the whole
pack on GPUs.

Shapes: T positions of a pack, L positions of a document, B samples, Q queries, S keys,
H heads, G key and value heads, D width of a head.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from functools import cached_property
from typing import TYPE_CHECKING, Any, Protocol

import torch
from torch import Tensor
from torch.nn.functional import scaled_dot_product_attention

from nextscale.model.transformer.cpu_training import trains_on_cpu
from nextscale.model.transformer.kernels import compiled_on_gpu
from nextscale.model.transformer.layout import PADDING, PackedBatch, allowed
from nextscale.model.transformer.tiled_attention import LONGEST_TILED, Tile, TiledAttention, tiles

if TYPE_CHECKING:  # importing FlexAttention loads SymPy, which generation does without
    from torch.nn.attention.flex_attention import BlockMask


class Attend(Protocol):
    """Attention of one layer: queries [..., H, D], keys and values [..., G, D] -> [..., H, D]."""

    def __call__(self, layer: int, queries: Tensor, keys: Tensor, values: Tensor, /) -> Tensor:
        """Mix the values for each query, by its scores for the keys it may attend to."""


def pack_attention(batch: PackedBatch) -> Attend:
    """The fastest attention over a pack for its device. Padding gets zeros."""
    return FlexPackedAttention(batch) if batch.document_T.is_cuda else PackedAttention(batch)


class PackedAttention:
    """Attention within each document of a pack; quadratic in the documents' lengths, not the pack's."""

    def __init__(self, batch: PackedBatch) -> None:
        self.padding = len(batch.tokens_T) - batch.spans[-1][1]
        self.lengths = [stop - start for start, stop in batch.spans] + [self.padding]
        self._batch = batch

    @cached_property
    def masks(self) -> list[Tensor]:
        """Of each document: [L, L]."""
        batch = self._batch
        return [
            allowed(batch.document_T[start:stop], batch.step_T[start:stop]) for start, stop in batch.spans
        ]

    @cached_property
    def _tiles(self) -> list[Tile]:
        return list(tiles(self._batch))

    def __call__(self, _layer: int, queries: Tensor, keys: Tensor, values: Tensor, /) -> Tensor:
        """[T, heads, D] -> [T, H, D]; padding gets zeros."""
        if trains_on_cpu(queries) and max(self.lengths[:-1]) <= LONGEST_TILED:
            mixed_THD: Tensor = TiledAttention.apply(queries, keys, values, self._tiles)
            return mixed_THD
        pieces = (torch.split(x, self.lengths) for x in (queries, keys, values))
        *documents, padding = zip(*pieces, strict=True)
        mixed = [
            dot_product_attention(q_LHD[None], k_LGD[None], v_LGD[None], mask_LL)[0]
            for (q_LHD, k_LGD, v_LGD), mask_LL in zip(documents, self.masks, strict=True)
        ]
        return torch.cat([*mixed, torch.zeros_like(padding[0])])


class FlexPackedAttention:
    """Attention over a whole pack with a block mask, built once and used by all layers.

    Blocks that the rule forbids cost nothing, and no full mask of the pack is ever read. On CPUs it runs
    uncompiled, for comparison, and has no backward pass.
    """

    def __init__(self, batch: PackedBatch) -> None:
        from torch.nn.attention.flex_attention import flex_attention

        self.block_mask = block_mask(batch.document_T, batch.step_T)
        self._flex = compiled_on_gpu(flex_attention, batch.document_T)

    def __call__(self, _layer: int, queries: Tensor, keys: Tensor, values: Tensor, /) -> Tensor:
        """[T, heads, D] -> [T, H, D]; padding gets zeros."""
        q_1HTD, k_1GTD, v_1GTD = (x.transpose(0, 1)[None] for x in (queries, keys, values))
        mixed_1HTD: Tensor = self._flex(q_1HTD, k_1GTD, v_1GTD, block_mask=self.block_mask, enable_gqa=True)
        return mixed_1HTD[0].transpose(0, 1)


def block_mask(document_T: Tensor, step_T: Tensor) -> BlockMask:
    """The rule of `layout.allowed` for FlexAttention, except that padding attends to nothing."""
    from torch.nn.attention.flex_attention import create_block_mask

    document_T, step_T = document_T.int(), step_T.int()

    def rule(_sample: Tensor, _head: Tensor, query: Tensor, key: Tensor) -> Tensor:
        same = (document_T[query] == document_T[key]) & (document_T[query] != PADDING)
        return same & (step_T[key] <= step_T[query])

    create, length = compiled_on_gpu(create_block_mask, document_T), len(document_T)
    blocks: BlockMask = create(rule, None, None, length, length, device=document_T.device)
    return blocks


@contextmanager
def without_cudnn_attention() -> Iterator[None]:
    """Let torch choose another attention kernel than cuDNN's, its first choice on Hopper and Blackwell GPUs.

    cuDNN spends tens of milliseconds on a plan for each new shape, and in generation each scale has new ones.
    """
    backends: Any = torch.backends.cuda  # not annotated
    enabled = backends.cudnn_sdp_enabled()
    backends.enable_cudnn_sdp(False)
    try:
        yield
    finally:
        backends.enable_cudnn_sdp(enabled)


def dot_product_attention(
    queries_BQHD: Tensor, keys_BSGD: Tensor, values_BSGD: Tensor, mask: Tensor | None
) -> Tensor:
    """Grouped-query attention: [B, Q, H, D]. The mask broadcasts to [B, H, Q, S]; None allows every key."""
    mixed_BHQD = scaled_dot_product_attention(
        queries_BQHD.transpose(1, 2),
        keys_BSGD.transpose(1, 2),
        values_BSGD.transpose(1, 2),
        attn_mask=mask,
        enable_gqa=True,
    )
    return mixed_BHQD.transpose(1, 2)
