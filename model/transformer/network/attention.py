"""Compute attention over packed documents in training.

The decoder calls attention as `attend(layer, queries, keys, values)` and knows nothing about masks.
`layout.allowed` defines the mask. CPUs apply it to each document separately, and GPUs use FlexAttention over
the whole pack, with the options of `flex_options.py`. GPUs before Ampere use `bucketed_attention.py`.

Shapes: T positions of a pack, L positions of a document, B samples, Q queries, S keys, H heads, G key and
value heads, D width of a head.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from functools import cached_property
from typing import TYPE_CHECKING, Any, Protocol

import torch
from torch import Tensor
from torch.nn.functional import pad, scaled_dot_product_attention

from nextscale.model.autocast import cast_for_autocast, suspend_autocast
from nextscale.model.transformer.network.bucketed_attention import BucketedAttention
from nextscale.model.transformer.network.cpu_training import trains_on_cpu
from nextscale.model.transformer.network.flex_options import choose_kernel_options, padded_head_width
from nextscale.model.transformer.network.kernels import compiled_on_gpu
from nextscale.model.transformer.network.tiled_attention import LONGEST_TILED, Tile, TiledAttention, tiles
from nextscale.model.transformer.sequence.layout import PADDING, PackedBatch, allowed

if TYPE_CHECKING:  # Importing FlexAttention loads SymPy, which generation does not need.
    from torch.nn.attention.flex_attention import BlockMask


class Attend(Protocol):
    """The interface of an attention function, from queries, keys and values to an output [..., H, D].

    The queries are [..., H, D], and the keys and values are [..., G, D].
    """

    def __call__(self, layer: int, queries: Tensor, keys: Tensor, values: Tensor, /) -> Tensor:
        """Compute one layer's attention output for each query, over the keys that it may attend to."""


def pack_attention(batch: PackedBatch) -> Attend:
    """Return the fastest attention function for a pack on its device. Padding positions get zeros."""
    if not batch.document_T.is_cuda:
        return PackedAttention(batch)
    capability = torch.cuda.get_device_capability(batch.document_T.device)
    return FlexPackedAttention(batch) if has_flex_attention(capability) else BucketedAttention(batch)


def has_flex_attention(capability: tuple[int, int]) -> bool:
    """Return whether a GPU trains with FlexAttention, whose kernels use tensor cores from Ampere on."""
    return capability >= (8, 0)


class PackedAttention:
    """An attention function that handles each document of a pack separately.

    Its cost is quadratic in the documents' lengths, not in the pack's.
    """

    def __init__(self, batch: PackedBatch) -> None:
        self.padding = len(batch.tokens_T) - batch.spans[-1][1]
        self.lengths = [stop - start for start, stop in batch.spans] + [self.padding]
        self._batch = batch

    @cached_property
    def masks(self) -> list[Tensor]:
        """The boolean attention mask [L, L] of each document in the pack."""
        batch = self._batch
        return [
            allowed(batch.document_T[start:stop], batch.step_T[start:stop]) for start, stop in batch.spans
        ]

    @cached_property
    def _tiles(self) -> list[Tile]:
        return list(tiles(self._batch))

    def __call__(self, _layer: int, queries: Tensor, keys: Tensor, values: Tensor, /) -> Tensor:
        """Compute attention within each document, [T, heads, D] -> [T, H, D]. Padding positions get zeros."""
        if trains_on_cpu(queries) and max(self.lengths[:-1]) <= LONGEST_TILED:
            with suspend_autocast(queries):
                mixed_THD: Tensor = TiledAttention.apply(
                    queries.float(), keys.float(), values.float(), self._tiles
                )
            return mixed_THD
        pieces = (torch.split(x, self.lengths) for x in (queries, keys, values))
        *documents, padding = zip(*pieces, strict=True)
        mixed = [
            dot_product_attention(q_LHD[None], k_LGD[None], v_LGD[None], mask_LL)[0]
            for (q_LHD, k_LGD, v_LGD), mask_LL in zip(documents, self.masks, strict=True)
        ]
        return torch.cat([*mixed, torch.zeros_like(padding[0])])


class FlexPackedAttention:
    """An attention function that runs FlexAttention over a whole pack, with one block mask for all layers.

    Blocks that are fully masked cost nothing, and no full mask of the pack is ever read. On CPUs it runs
    uncompiled, for comparison, and has no backward pass. Heads that are too wide for the GPU's shared memory
    go through `PackedAttention` instead.
    """

    def __init__(self, batch: PackedBatch) -> None:
        from torch.nn.attention.flex_attention import flex_attention

        self.block_mask = block_mask(batch.document_T, batch.step_T)
        self._flex = compiled_on_gpu(flex_attention, batch.document_T)
        self._by_document = PackedAttention(batch)

    def __call__(self, layer: int, queries: Tensor, keys: Tensor, values: Tensor, /) -> Tensor:
        """Run FlexAttention over the pack, [T, heads, D] -> [T, H, D]. Padding positions get zeros."""
        # FlexAttention would cast by itself, but the options depend on the dtype that its kernels get.
        heads = [cast_for_autocast(x) for x in (queries, keys, values)]
        width = queries.shape[-1]
        padded = padded_head_width(width)
        options = (
            choose_kernel_options(padded, heads[0].dtype, torch.cuda.get_device_capability(queries.device))
            if queries.is_cuda
            else {}
        )
        if options is None:
            return self._by_document(layer, *heads)
        if padded > width:
            heads = [pad(x, (0, padded - width)) for x in heads]
        mixed_1HTD: Tensor = self._flex(
            *(x.transpose(0, 1)[None] for x in heads),
            block_mask=self.block_mask,
            scale=width**-0.5,
            enable_gqa=True,
            kernel_options=options,
        )
        return mixed_1HTD[0].transpose(0, 1)[..., :width]


def block_mask(document_T: Tensor, step_T: Tensor) -> BlockMask:
    """Build a pack's FlexAttention block mask from `layout.allowed`, with padding attending to nothing."""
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
    """Disable cuDNN's attention kernel during the block. It is torch's default on Hopper and Blackwell GPUs.

    cuDNN spends tens of milliseconds on a plan for each new shape, and in generation each scale has new
    shapes.
    """
    backends: Any = torch.backends.cuda  # This module has no type annotations.
    enabled = backends.cudnn_sdp_enabled()
    backends.enable_cudnn_sdp(False)
    try:
        yield
    finally:
        backends.enable_cudnn_sdp(enabled)


def dot_product_attention(
    queries_BQHD: Tensor, keys_BSGD: Tensor, values_BSGD: Tensor, mask: Tensor | None
) -> Tensor:
    """Compute grouped-query attention, [B, Q, H, D]. The mask broadcasts to [B, H, Q, S]; None allows all."""
    mixed_BHQD = scaled_dot_product_attention(
        queries_BQHD.transpose(1, 2),
        keys_BSGD.transpose(1, 2),
        values_BSGD.transpose(1, 2),
        attn_mask=mask,
        enable_gqa=True,
    )
    return mixed_BHQD.transpose(1, 2)
