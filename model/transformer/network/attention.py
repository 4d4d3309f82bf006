"""Compute attention over packed documents in training.

The decoder calls attention as `attend(layer, queries, keys, values)` and knows nothing about masks.
`layout.allowed` defines the mask. CPUs apply it to each document separately, and GPUs use FlexAttention over
the whole pack, with the options of `flex_options.py`. GPUs before Ampere use `bucketed_attention.py`,
as does any GPU after the compiler has failed.

Shapes: T positions of a pack, L positions of a document, B samples, Q queries, S keys, H heads, G key and
value heads, D width of a head, N blocks of a pack, W positions of a block.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from functools import cached_property
from typing import Any, NamedTuple, Protocol

import numpy as np
import torch
from torch import Tensor
from torch.nn.functional import pad, scaled_dot_product_attention

from nextscale.model.autocast import cast_for_autocast, suspend_autocast
from nextscale.model.portable_ops import copy_to_device
from nextscale.model.transformer.network.bucketed_attention import BucketedAttention
from nextscale.model.transformer.network.cpu_training import trains_on_cpu
from nextscale.model.transformer.network.flex_options import choose_kernel_options, padded_head_width
from nextscale.model.transformer.network.kernels import allow_any_size, compiled_on_gpu, is_compiler_on
from nextscale.model.transformer.network.tiled_attention import LONGEST_TILED, Tile, TiledAttention, tiles
from nextscale.model.transformer.sequence.layout import PackedBatch, allowed

BLOCK = 128
"""The number of positions on each side of a block of FlexAttention's mask."""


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
    # Uncompiled, FlexAttention would store the scores of all pairs of positions.
    is_flex = has_flex_attention(capability) and is_compiler_on()
    return FlexPackedAttention(batch) if is_flex else BucketedAttention(batch)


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
        self._mask = build_block_mask(batch)
        self._by_document = PackedAttention(batch)

    def __call__(self, layer: int, queries: Tensor, keys: Tensor, values: Tensor, /) -> Tensor:
        """Run FlexAttention over the pack, [T, heads, D] -> [T, H, D]. Padding positions get zeros."""
        # FlexAttention would cast by itself, but the options depend on the dtype that its kernels get.
        heads = [cast_for_autocast(x) for x in (queries, keys, values)]
        width, options = padded_head_width(queries.shape[-1]), None
        if queries.is_cuda:
            options = choose_kernel_options(
                width, heads[0].dtype, torch.cuda.get_device_capability(queries.device)
            )
            if options is None:
                return self._by_document(layer, *heads)
            # A kernel for any length cannot tell by itself that it needs no bounds checks.
            options["IS_DIVISIBLE"] = len(queries) % BLOCK == 0
        mixed_THD: Tensor = compiled_on_gpu(_run_flex_attention, heads[0])(options, *heads, *self._mask)
        return mixed_THD


class BlockMask(NamedTuple):
    """A pack's attention mask, as a rule for each pair of positions and as lists of blocks for FlexAttention.

    A query attends to a key if `key >= first_T[query]` and `order_T[key] <= order_T[query]`. Kernels apply
    that rule only in *partial* blocks. They compute all pairs of *full* blocks, and skip the other blocks.
    Each list is a count [N] and the block numbers [N, N], of which only that count is read in each row.
    """

    first_T: Tensor
    """The first position of each position's document. For padding, it lies beyond the pack."""
    order_T: Tensor
    """The step of each position, counted so that the steps of a later document are higher."""
    partial_keys_N: Tensor
    partial_keys_NN: Tensor
    full_keys_N: Tensor
    full_keys_NN: Tensor
    partial_queries_N: Tensor
    partial_queries_NN: Tensor
    full_queries_N: Tensor
    full_queries_NN: Tensor


def build_block_mask(batch: PackedBatch) -> BlockMask:
    """Build the mask of `layout.allowed` for FlexAttention, with padding attending to nothing.

    Blocks are classified by the ranges of their values, so the cost is not quadratic in the positions.
    """
    length, used, device = len(batch.step_T), batch.spans[-1][1], batch.step_T.device
    blocks, (starts, stops) = -(-length // BLOCK), np.array(batch.spans).T
    first = np.full(blocks * BLOCK, blocks * BLOCK, np.int32)
    first[:used] = np.repeat(starts, stops - starts)
    # Only the steps are on the device. The documents' bounds give the rest of the rule here.
    first_NW, keys_N = first.reshape(blocks, BLOCK), np.arange(blocks) * BLOCK
    last = np.zeros_like(first)
    last[:used] = np.repeat(stops - 1, stops - starts)
    last_NW = last.reshape(blocks, BLOCK)
    meets_NN = (first_NW.min(1)[:, None] < keys_N + BLOCK) & (keys_N <= last_NW.max(1)[:, None])
    within_NN = (first_NW.max(1)[:, None] <= keys_N) & (keys_N + BLOCK - 1 <= last_NW.min(1)[:, None])
    first_T = copy_to_device(torch.from_numpy(first), device)
    documents_2NN = copy_to_device(torch.from_numpy(np.stack([meets_NN, within_NN])), device)
    # A document has no more steps than positions, so its first position keeps them above all earlier steps.
    order_T = first_T.clone()
    order_T[:length].add_(batch.step_T)
    lowest_N, highest_N = order_T.view(blocks, BLOCK).aminmax(dim=1)
    some_NN = documents_2NN[0] & (lowest_N <= highest_N[:, None])
    full_NN = documents_2NN[1] & (highest_N <= lowest_N[:, None])
    partial_NN = some_NN ^ full_NN
    kinds_4NN = torch.stack([partial_NN, full_NN, partial_NN.T, full_NN.T]).int()
    lists: list[Tensor] = []
    for kind_NN, numbers_NN in zip(
        kinds_4NN, kinds_4NN.argsort(dim=2, descending=True, stable=True), strict=True
    ):
        lists += [kind_NN.sum(1, dtype=torch.int32), numbers_NN.int()]
        allow_any_size(lists[-1], 1)
    return BlockMask(first_T, order_T, *lists)


def _run_flex_attention(
    options: Any,
    queries: Tensor,
    keys: Tensor,
    values: Tensor,
    first_T: Tensor,
    order_T: Tensor,
    *lists: Tensor,
) -> Tensor:
    """Run FlexAttention, [T, heads, D] -> [T, H, D], given its kernel options and a `BlockMask`'s fields.

    torch's own mask holds the length as a number. It is built here, so that the compiler sees any length.
    """
    from torch.nn.attention import flex_attention as flex  # This loads SymPy, which generation does not need.

    def rule(_sample: Tensor, _head: Tensor, query: Tensor, key: Tensor) -> Tensor:
        return (key >= first_T[query]) & (order_T[key] <= order_T[query])

    length, _, width = queries.shape
    heads = [queries, keys, values]
    if (padded := padded_head_width(width)) > width:
        heads = [pad(x, (0, padded - width)) for x in heads]
    unchecked: Any = flex  # A type checker cannot count the unpacked arguments.
    mixed_1HTD: Tensor = unchecked.flex_attention(
        *(x.transpose(0, 1)[None] for x in heads),
        block_mask=unchecked.BlockMask(
            (length, length), *(x[None, None] for x in lists), (BLOCK, BLOCK), rule
        ),
        scale=width**-0.5,
        enable_gqa=True,
        kernel_options=options,
    )
    return mixed_1HTD.squeeze(0).transpose(0, 1)[..., :width]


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
