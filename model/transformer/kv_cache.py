"""The keys and values of documents in progress, and attention over them.

Every row is as long as its own document. New positions attend to exact slices of it, without padding or a
mask, which the fastest kernels need. But on a GPU, a step of few positions waits for launches rather than for
arithmetic. It therefore attends to a padded window, and takes the rows' lengths from a tensor: rows of any
lengths share a kernel, and no shape or argument depends on them, as a CUDA graph requires.

Shapes: R rows of the cache, B rows of a step, Q new positions of a row, T = B * Q, S positions so far,
L layers, H heads, G key and value heads, D width of a head.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import groupby

import torch
from torch import Tensor

from nextscale.model.transformer.attention import Attend, dot_product_attention
from nextscale.model.transformer.config import TransformerConfig

WINDOW = 256
"""Windows are multiples of this many positions, and are used for steps of up to as many."""


class KeyValueCache:
    """Rows with room for `capacity` positions each.

    Attributes:
        lengths: how many positions each row has.
    """

    def __init__(self, config: TransformerConfig, rows: int, capacity: int, like: Tensor) -> None:
        """`like` has the device and the dtype."""
        self._has_windows = like.is_cuda
        # A mask does not hide a NaN in the padding.
        new, room = (like.new_zeros, _padded(capacity)) if self._has_windows else (like.new_empty, capacity)
        shape = (config.layers, rows, room, config.kv_heads, config.head_width)
        self._keys_LRSGD, self._values_LRSGD = new(shape), new(shape)
        self.lengths = [0] * rows

    def fill(self, layer: int, row: int, keys_SGD: Tensor, values_SGD: Tensor) -> None:
        """Replace what a row has in a layer."""
        self.lengths[row] = len(keys_SGD)
        self._keys_LRSGD[layer, row, : len(keys_SGD)] = keys_SGD
        self._values_LRSGD[layer, row, : len(keys_SGD)] = values_SGD

    def extend(self, rows: Sequence[int], count: int) -> Attend:
        """Add `count` positions to each row. The result stores them, and lets them attend to their rows."""
        before = [self.lengths[row] for row in rows]
        for row in rows:
            self.lengths[row] += count
        if self._has_windows and count <= WINDOW:
            return self._in_window(rows, before, count)
        return self._in_slices(rows, before, count)

    def _in_slices(self, rows: Sequence[int], before: Sequence[int], count: int) -> Attend:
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
            return _joined(mixed)

        return attend

    def _in_window(self, rows: Sequence[int], before: Sequence[int], count: int) -> Attend:
        runs, window = list(_runs(rows, [0] * len(rows))), _padded(max(before) + count)
        device = self._keys_LRSGD.device
        rows_B1, before_B1 = torch.tensor([list(rows), before])[..., None].to(device, non_blocking=True)
        places_BQ = before_B1 + torch.arange(count, device=device)
        # What is added to the scores; of a boolean mask, torch would make this in every layer.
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
            return _joined(mixed)

        return attend


def _runs(rows: Sequence[int], lengths: Sequence[int]) -> Iterator[tuple[slice, slice]]:
    """Neighbouring rows of equal length, which share a call: their places in the step and in the cache."""
    for _, group in groupby(range(len(rows)), lambda place: (rows[place] - place, lengths[place])):
        places = list(group)
        yield slice(places[0], places[-1] + 1), slice(rows[places[0]], rows[places[-1]] + 1)


def _joined(mixed: list[Tensor]) -> Tensor:
    """The results [B, Q, H, D] of all runs as [T, H, D]."""
    return (mixed[0] if len(mixed) == 1 else torch.cat(mixed)).flatten(0, 1)


def _padded(length: int) -> int:
    return -(-length // WINDOW) * WINDOW
