"""Implement the key-value cache for generation, and attention over it.

Every row is as long as its own document. New positions attend to an exact slice of the row, because the
fastest kernels allow neither padding nor a mask. On a GPU, however, a step with few positions is limited by
kernel launches rather than by arithmetic. Such a step therefore attends to a padded window, and takes the
rows' lengths from a tensor. Rows of any length then share a kernel, and no shape or argument depends on the
lengths, as a CUDA graph requires.

Shapes: R rows of the cache, B rows of a step, Q new positions of a row, T = B * Q, S positions so far, L
layers, H heads, G key and value heads, D width of a head.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import groupby

import torch
from torch import Tensor

from nextscale.model.portable_ops import copy_to_device
from nextscale.model.transformer.attention import Attend, dot_product_attention
from nextscale.model.transformer.config import TransformerConfig

WINDOW = 256
"""The multiple to which the cached keys' length is padded on a GPU, so that sequences can share a kernel.

A step that appends more than this many positions to a sequence attends without padding instead.
"""


class KeyValueCache:
    """A preallocated key-value cache for `rows` sequences of up to `capacity` positions each.

    Attributes:
        lengths: the number of positions that each row currently holds.
    """

    def __init__(self, config: TransformerConfig, rows: int, capacity: int, like: Tensor) -> None:
        """Allocate the cache with the device and dtype of the tensor `like`."""
        self._has_windows = like.is_cuda
        # Windows need zeros, because a mask does not hide a NaN in the padding.
        new, room = (
            (like.new_zeros, _round_up_to_window(capacity))
            if self._has_windows
            else (like.new_empty, capacity)
        )
        shape = (config.layers, rows, room, config.kv_heads, config.head_width)
        self._keys_LRSGD, self._values_LRSGD = new(shape), new(shape)
        self.lengths = [0] * rows

    def fill(self, layer: int, row: int, keys_SGD: Tensor, values_SGD: Tensor) -> None:
        """Replace the cached keys and values of one row in one layer, and set the row's length to match."""
        self.lengths[row] = len(keys_SGD)
        self._keys_LRSGD[layer, row, : len(keys_SGD)] = keys_SGD
        self._values_LRSGD[layer, row, : len(keys_SGD)] = values_SGD

    def extend(self, rows: Sequence[int], count: int) -> Attend:
        """Reserve `count` new positions in each row, and return the attention function for them.

        That function stores the new keys and values, and lets the new positions attend to their whole row.
        """
        before = [self.lengths[row] for row in rows]
        for row in rows:
            self.lengths[row] += count
        if self._has_windows and count <= WINDOW:
            return self._build_windowed_attention(rows, before, count)
        return self._build_sliced_attention(rows, before, count)

    def _build_sliced_attention(self, rows: Sequence[int], before: Sequence[int], count: int) -> Attend:
        runs = list(_runs(rows, before))

        def attend(layer: int, queries: Tensor, keys: Tensor, values: Tensor, /) -> Tensor:
            q_BQHD, k_BQGD, v_BQGD = (x.view(-1, count, *x.shape[1:]) for x in (queries, keys, values))
            mixed = []
            for own, run in runs:
                length = before[own.start]
                keys_BSGD = self._keys_LRSGD[layer, run, : length + count]
                values_BSGD = self._values_LRSGD[layer, run, : length + count]
                keys_BSGD[:, length:], values_BSGD[:, length:] = k_BQGD[own], v_BQGD[own]
                mixed.append(dot_product_attention(q_BQHD[own], keys_BSGD, values_BSGD, None))
            return _join_runs(mixed)

        return attend

    def _build_windowed_attention(self, rows: Sequence[int], before: Sequence[int], count: int) -> Attend:
        runs, window = list(_runs(rows, [0] * len(rows))), _round_up_to_window(max(before) + count)
        device = self._keys_LRSGD.device
        rows_B1, before_B1 = copy_to_device(torch.tensor([list(rows), before])[..., None], device)
        places_BQ = before_B1 + torch.arange(count, device=device)
        # Build an additive mask once. torch would convert a boolean mask again in every layer.
        is_padding_B11S = (torch.arange(window, device=device) >= before_B1 + count)[:, None, None]
        mask_B11S = self._keys_LRSGD.new_zeros(is_padding_B11S.shape).masked_fill(is_padding_B11S, -torch.inf)

        def attend(layer: int, queries: Tensor, keys: Tensor, values: Tensor, /) -> Tensor:
            q_BQHD, k_BQGD, v_BQGD = (x.view(-1, count, *x.shape[1:]) for x in (queries, keys, values))
            keys_RSGD, values_RSGD = self._keys_LRSGD[layer], self._values_LRSGD[layer]
            keys_RSGD[rows_B1, places_BQ], values_RSGD[rows_B1, places_BQ] = k_BQGD, v_BQGD
            mixed = []
            for own, run in runs:
                keys_BSGD, values_BSGD = keys_RSGD[run, :window], values_RSGD[run, :window]
                mixed.append(dot_product_attention(q_BQHD[own], keys_BSGD, values_BSGD, mask_B11S[own]))
            return _join_runs(mixed)

        return attend


def _runs(rows: Sequence[int], lengths: Sequence[int]) -> Iterator[tuple[slice, slice]]:
    """Group a step's sequences into runs that are adjacent in the key-value cache and of equal length.

    Yields each run as a slice of `rows` and a slice of the cache's rows. A run shares one attention call.
    """
    for _, group in groupby(range(len(rows)), lambda place: (rows[place] - place, lengths[place])):
        places = list(group)
        yield slice(places[0], places[-1] + 1), slice(rows[places[0]], rows[places[-1]] + 1)


def _join_runs(mixed: list[Tensor]) -> Tensor:
    """Concatenate the attention outputs [B, Q, H, D] of several groups of sequences into [T, H, D]."""
    return (mixed[0] if len(mixed) == 1 else torch.cat(mixed)).flatten(0, 1)


def _round_up_to_window(length: int) -> int:
    return -(-length // WINDOW) * WINDOW
