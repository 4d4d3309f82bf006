"""Implement the static key-value cache for generation, and attention over it.

The cache has a fixed size, and knows nothing about the lengths of its rows. A step gets its rows and their
lengths as tensors, so none of its shapes depends on them, as a CUDA graph requires. The attention kernel is
the only part of generation that depends on the device:

- The flash kernel reads the rows in place, each up to its own length. It needs half precision and a GPU from
  Ampere on, and takes no mask.
- A CPU attends to exact slices of the rows, because it can read the lengths without waiting.
- Everything else copies a window of the rows, and masks it.

Shapes: R rows of the cache, B rows of a step, Q new positions of a row, T = B * Q, S positions of a row, W
positions of a window, L layers, H heads, G key and value heads, D width of a head.
"""

from __future__ import annotations

from collections.abc import Callable
from itertools import groupby

import torch
from torch import Tensor
from torch.nn.functional import pad

from nextscale.model.transformer.config import TransformerConfig
from nextscale.model.transformer.network.attention import Attend, dot_product_attention
from nextscale.model.transformer.sequence.positions import rope_frequencies

WINDOW = 256
"""The multiple to which capacities and windows are rounded up, so that similar requests share their steps."""

_Kernel = Callable[[Tensor, Tensor, Tensor], Tensor]
"""A function from queries [B, Q, H, D] and one layer's keys and values [R, S, G, D] to outputs [T, H, D]."""


class KeyValueCache:
    """A preallocated key-value cache for `rows` sequences of up to `capacity` positions each.

    Attributes:
        frequencies: the result of `rope_frequencies`, with which the keys are rotated.
    """

    def __init__(self, config: TransformerConfig, rows: int, capacity: int, like: Tensor) -> None:
        """Allocate the cache with the device and dtype of the tensor `like`."""
        self.rows, self._room = rows, _count_room(capacity)
        self.capacity = self._room - 1
        # A mask does not hide a NaN in the unused part of a window. A CPU never reads that part.
        new = like.new_empty if like.is_cpu else like.new_zeros
        self._both_2LRSGD = new(2, config.layers, rows, self._room, config.kv_heads, config.head_width)
        self.frequencies = rope_frequencies(config, like.device)
        self._has_flash = _has_flash_kernel(like, config.head_width)

    @property
    def nbytes(self) -> int:
        """The memory that the cache takes, in bytes."""
        return self._both_2LRSGD.nbytes

    def copy_row(self, row: int, targets_B: Tensor, length: int) -> None:
        """Copy the first `length` positions of a row into other rows."""
        self._both_2LRSGD[:, :, targets_B, :length] = self._both_2LRSGD[:, :, row, None, :length].clone()

    def extend(
        self, rows_B: Tensor, starts_B: Tensor, count: int, window: int, ends_BQ: Tensor | None
    ) -> Attend:
        """Return the attention function that stores `count` new positions in each row, and attends from them.

        Args:
            starts_B: the number of positions that each row already holds.
            window: an upper bound for the lengths of the rows afterwards.
            ends_BQ: how many of its row's positions each new position attends to. None means all.
        """
        # Padding that exceeds the capacity goes to the spare position at the end of its row.
        places_BQ = (starts_B[:, None] + torch.arange(count, device=rows_B.device)).clamp(max=self.capacity)
        firsts_B = rows_B * self._room
        slots_T = (firsts_B[:, None] + places_BQ).flatten()
        if ends_BQ is None and self._has_flash:
            kernel = _build_flash_kernel(firsts_B, starts_B + count, count, window)
        else:
            ends_BQ = (starts_B + count)[:, None] if ends_BQ is None else ends_BQ
            if rows_B.is_cpu and not torch.compiler.is_compiling():
                kernel = _build_sliced_kernel(rows_B, ends_BQ, self._both_2LRSGD.dtype)
            else:
                kernel = _build_masked_kernel(rows_B, _build_mask(ends_BQ, window, self._both_2LRSGD.dtype))

        def attend(layer: int, queries: Tensor, keys: Tensor, values: Tensor, /) -> Tensor:
            keys_RSGD, values_RSGD = self._both_2LRSGD[0, layer], self._both_2LRSGD[1, layer]
            keys_RSGD.flatten(0, 1).index_copy_(0, slots_T, keys)
            values_RSGD.flatten(0, 1).index_copy_(0, slots_T, values)
            return kernel(torch.unflatten(queries, 0, (-1, count)), keys_RSGD, values_RSGD)

        return attend


def count_cache_bytes(config: TransformerConfig, capacity: int, dtype: torch.dtype) -> int:
    """Return the bytes that one row of up to `capacity` positions takes in the cache."""
    return 2 * config.layers * config.kv_heads * config.head_width * _count_room(capacity) * dtype.itemsize


def round_up_to_window(length: int) -> int:
    """Round a number of positions up to a multiple of `WINDOW`."""
    return -(-length // WINDOW) * WINDOW


def _count_room(capacity: int) -> int:
    """Return the length of a row that holds `capacity` positions and a spare one."""
    return round_up_to_window(capacity + 1)


def _has_flash_kernel(like: Tensor, head_width: int) -> bool:
    if like.dtype not in (torch.bfloat16, torch.float16) or head_width % 8 or head_width > 256:
        return False
    if not like.is_cuda:
        return like.is_meta  # Memory estimates use the meta device as a GPU.
    is_built: bool = torch.backends.cuda.is_flash_attention_available()
    return is_built and not torch.version.hip and torch.cuda.get_device_capability(like.device) >= (8, 0)


def _build_flash_kernel(firsts_B: Tensor, lengths_B: Tensor, count: int, window: int) -> _Kernel:
    """Treat the cache as packed sequences, of which the kernel reads only `lengths_B` positions each."""
    queries = torch.arange(0, count * len(firsts_B) + 1, count, dtype=torch.int32, device=firsts_B.device)
    keys, lengths_B = pad(firsts_B, (0, 1)).int(), lengths_B.int()

    def kernel(*heads: Tensor) -> Tensor:
        # `varlen_attn` wraps this operator, but importing the compiler for its first call takes seconds.
        mixed_THD: Tensor = torch.ops.aten._flash_attention_forward(
            *(x.flatten(0, 1) for x in heads),
            queries,
            keys,
            count,
            window,
            0.0,
            False,
            False,
            seqused_k=lengths_B,
        )[0]
        return mixed_THD

    return kernel


def _build_sliced_kernel(rows_B: Tensor, ends_BQ: Tensor, dtype: torch.dtype) -> _Kernel:
    """Make one call for each run of rows that are adjacent in the cache and of equal length."""
    rows, lengths, runs = rows_B.tolist(), ends_BQ[:, -1].tolist(), []
    for (offset, length), group in groupby(range(len(rows)), lambda at: (rows[at] - at, lengths[at])):
        places = list(group)
        own = slice(places[0], places[-1] + 1)
        mask = _build_mask(ends_BQ[own], length, dtype) if ends_BQ.shape[1] > 1 else None
        runs.append((own, (slice(own.start + offset, own.stop + offset), slice(length)), mask))

    def kernel(queries_BQHD: Tensor, keys_RSGD: Tensor, values_RSGD: Tensor) -> Tensor:
        mixed = [
            dot_product_attention(queries_BQHD[own], keys_RSGD[held], values_RSGD[held], mask)
            for own, held, mask in runs
        ]
        return (mixed[0] if len(mixed) == 1 else torch.cat(mixed)).flatten(0, 1)

    return kernel


def _build_masked_kernel(rows_B: Tensor, mask_B1QW: Tensor) -> _Kernel:
    """Attend to a copy of the rows' windows, in a form that torch's memory-efficient kernel accepts.

    That kernel needs as many key heads as query heads. Otherwise, torch would store all scores.
    """

    def kernel(queries_BQHD: Tensor, keys_RSGD: Tensor, values_RSGD: Tensor) -> Tensor:
        windows = [x[:, : mask_B1QW.shape[3]].index_select(0, rows_B) for x in (keys_RSGD, values_RSGD)]
        (rows, count, heads, width), groups = queries_BQHD.shape, keys_RSGD.shape[2]
        if mask_B1QW.shape[2] > 1:
            keys_BWHD, values_BWHD = (x.repeat_interleave(heads // groups, dim=2) for x in windows)
            return dot_product_attention(queries_BQHD, keys_BWHD, values_BWHD, mask_B1QW).flatten(0, 1)
        # All queries of a row have the same mask, so the heads of a group can count as more queries.
        folded = queries_BQHD.reshape(rows, count, groups, -1, width).transpose(2, 3).flatten(1, 2)
        mixed = dot_product_attention(folded, windows[0], windows[1], mask_B1QW)
        return mixed.reshape(rows * count, -1, groups, width).transpose(1, 2).flatten(1, 2)

    return kernel


def _build_mask(ends_BQ: Tensor, window: int, dtype: torch.dtype) -> Tensor:
    """Return an additive mask [B, 1, Q, W]. torch would convert a boolean mask again in every layer."""
    is_hidden_B1QW = torch.arange(window, device=ends_BQ.device) >= ends_BQ[:, None, :, None]
    return torch.zeros_like(is_hidden_B1QW, dtype=dtype).masked_fill_(is_hidden_B1QW, -torch.inf)
