"""Implement the key-value cache for generation, and attention over it.

Every row is as long as its own document. New positions attend to an exact slice of the row, because the
fastest kernels allow neither padding nor a mask. On a GPU, however, a step with few positions is limited by
kernel launches rather than by arithmetic. Such a step therefore attends to a padded window, and takes the
rows' lengths from a tensor. Rows of any length then share a kernel, and no shape or argument depends on the
lengths, as a CUDA graph requires.

Shapes: R rows of the cache, B rows of a step, Q new positions of a row, T = B * Q, S positions so far, L
layers, H heads, G key and value heads, D width of a head, P positions that a prefill stores.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from itertools import groupby

import numpy as np
import torch
from torch import Tensor

from nextscale.model.portable_ops import copy_to_device
from nextscale.model.transformer.config import TransformerConfig
from nextscale.model.transformer.network.attention import Attend, dot_product_attention
from nextscale.model.transformer.sequence.passes import Indices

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

    def prepare_fill(self, spans: dict[int, tuple[int, int]]) -> Callable[[int, Tensor, Tensor], None]:
        """Return a function that does what `fill` does for several rows at once.

        The function takes a layer, and the keys and values [T, G, D] of a pack. `spans` maps each row to the
        start and the stop of its document in that pack.
        """
        lengths = [stop - start for start, stop in spans.values()]
        for row, length in zip(spans, lengths, strict=True):
            self.lengths[row] = length
        places = np.concatenate([np.arange(length) for length in lengths])
        starts = np.repeat([start for start, _ in spans.values()], lengths)
        indices = torch.from_numpy(np.stack([np.repeat(list(spans), lengths), places, starts + places]))
        rows_P, places_P, sources_P = copy_to_device(indices, self._keys_LRSGD.device)

        def fill(layer: int, keys_TGD: Tensor, values_TGD: Tensor) -> None:
            self._keys_LRSGD[layer][rows_P, places_P] = keys_TGD[sources_P]
            self._values_LRSGD[layer][rows_P, places_P] = values_TGD[sources_P]

        return fill

    def extend(self, rows: Sequence[int], count: int, visible_Q: Indices | None = None) -> Attend:
        """Reserve `count` new positions in each row, and return the attention function for them.

        That function stores the new keys and values, and lets the new positions attend to their whole row.
        On a GPU, `visible_Q` can limit how many of the new positions each of them attends to.
        """
        before = [self.lengths[row] for row in rows]
        for row in rows:
            self.lengths[row] += count
        if visible_Q is not None or (self._has_windows and count <= WINDOW):
            return self._build_windowed_attention(rows, before, count, visible_Q)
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

    def _build_windowed_attention(
        self, rows: Sequence[int], before: Sequence[int], count: int, visible_Q: Indices | None
    ) -> Attend:
        runs, window = list(_runs(rows, [0] * len(rows))), _round_up_to_window(max(before) + count)
        device = self._keys_LRSGD.device
        rows_B1, before_B1 = np.array([rows, before])[..., None]
        ends = before_B1 + (count if visible_Q is None else visible_Q)
        indices = np.stack(np.broadcast_arrays(rows_B1, before_B1 + np.arange(count), ends))
        rows_BQ, places_BQ, ends_BQ = copy_to_device(torch.from_numpy(indices), device)
        # Build an additive mask once. torch would convert a boolean mask again in every layer.
        # Its axis Q has a length of 1 if all new positions of a row see the same keys.
        is_hidden_B1QS = torch.arange(window, device=device) >= ends_BQ[:, None, : ends.shape[1], None]
        mask_B1QS = self._keys_LRSGD.new_zeros(is_hidden_B1QS.shape).masked_fill_(is_hidden_B1QS, -torch.inf)

        def attend(layer: int, queries: Tensor, keys: Tensor, values: Tensor, /) -> Tensor:
            q_BQHD, k_BQGD, v_BQGD = (x.view(-1, count, *x.shape[1:]) for x in (queries, keys, values))
            keys_RSGD, values_RSGD = self._keys_LRSGD[layer], self._values_LRSGD[layer]
            keys_RSGD[rows_BQ, places_BQ], values_RSGD[rows_BQ, places_BQ] = k_BQGD, v_BQGD
            mixed = []
            for own, run in runs:
                keys_BSGD, values_BSGD = keys_RSGD[run, :window], values_RSGD[run, :window]
                mixed.append(dot_product_attention(q_BQHD[own], keys_BSGD, values_BSGD, mask_B1QS[own]))
            return _join_runs(mixed)

        return attend


def count_cache_bytes(config: TransformerConfig, capacity: int, dtype: torch.dtype) -> int:
    """Return the bytes that one row of up to `capacity` positions takes in the cache on a GPU."""
    position = 2 * config.layers * config.kv_heads * config.head_width
    return position * _round_up_to_window(capacity) * dtype.itemsize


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
