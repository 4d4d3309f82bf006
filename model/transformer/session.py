"""Documents in progress: contexts are read once, then text and images are appended to one cache.

Every call is one forward pass. A document may have several rows that see different parts of it, for guidance.
Every row of the cache of keys and values is as long as its own document, so new positions attend to whole
slices of it: there is no padding and no mask, and a row's results do not depend on the other rows.

Shapes: R rows of the cache, B rows of a call, Q new positions of a row, T positions of all rows, S positions
so far, L layers, H heads, G key and value heads, D width of a head, N codes so far, V codes, E hidden width.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import groupby

import numpy as np
import torch
from torch import Tensor

from nextscale.model.scales import ScaleSchedule
from nextscale.model.transformer.attention import PackedAttention, dot_product_attention
from nextscale.model.transformer.layout import ImagePart, Part, duration, pack, with_begin
from nextscale.model.transformer.model import NextScaleTransformer
from nextscale.model.transformer.positions import Positions, grid_positions, rotations, text_positions


class Session:
    """Rows of a cache with room for `capacity` positions, each with the current time of its document."""

    def __init__(self, model: NextScaleTransformer, rows: int, capacity: int) -> None:
        self.model = model
        weight, config = model.visual_head.weight, model.config
        self.device, self.dtype = weight.device, weight.dtype
        shape = (config.layers, rows, capacity, config.kv_heads, config.head_width)
        self._keys_LRSGD = torch.empty(shape, dtype=self.dtype, device=self.device)
        self._values_LRSGD = torch.empty_like(self._keys_LRSGD)
        self._lengths = [0] * rows
        self._times = [0] * rows
        self._sources: dict[int, Tensor] = {}

    def read(self, rows: Sequence[int], contexts: Sequence[Sequence[Part]]) -> Tensor:
        """Start rows with non-empty contexts; return their last hidden states [B, E]."""
        batch = pack(contexts, self.model.config).to(self.device)
        packed = PackedAttention(batch)

        def attend(layer: int, queries: Tensor, keys: Tensor, values: Tensor, /) -> Tensor:
            for row, (start, stop) in zip(rows, batch.spans, strict=True):
                self._keys_LRSGD[layer, row, : stop - start] = keys[start:stop]
                self._values_LRSGD[layer, row, : stop - start] = values[start:stop]
            return packed(layer, queries, keys, values)

        self.clear(rows)
        for row, parts, (start, stop) in zip(rows, contexts, batch.spans, strict=True):
            if images := [part for part in parts if isinstance(part, ImagePart)]:
                self.set_source(row, images[-1])
            self._lengths[row] = stop - start
            self._times[row] = sum(duration(part) for part in with_begin(parts, self.model.config))
        inputs_TE = self.model.embed(batch).to(self.dtype)
        rotation = rotations(batch.positions_T3, self.model.config)
        hidden_TE: Tensor = self.model.model(inputs_TE, rotation, attend)
        return torch.stack([hidden_TE[stop - 1] for _, stop in batch.spans])

    def clear(self, rows: Sequence[int]) -> None:
        """Reset rows to empty documents."""
        for row in rows:
            self._lengths[row] = self._times[row] = 0
            self._sources.pop(row, None)

    def set_source(self, row: int, image: ImagePart) -> None:
        """Tell a row its latest image, which a model with the extra input `source` sees in the next."""
        if "source" in self.model.config.extra_inputs:
            codes_1N = torch.tensor(np.asarray(image.inputs, np.int64))[None].to(
                self.device, non_blocking=True
            )
            self._sources[row] = self.model.visual.summed(codes_1N, image.schedule)[0]

    def append_text(self, rows: Sequence[int], ids: Sequence[int]) -> Tensor:
        """Append one text id to each row; return hidden states [B, E]."""
        ids_BQ = torch.tensor(ids)[:, None].to(self.device, non_blocking=True)
        return self._append_token(rows, self.model.model.embed_tokens(ids_BQ))

    def scale_logits(
        self, rows: Sequence[int], codes_BN: Tensor, schedule: ScaleSchedule, scale: int
    ) -> Tensor:
        """Logits [B, Q, V] of a scale's codes, given those of coarser scales. Call in order of scales."""
        codes_BN = codes_BN.to(self.device, non_blocking=True)
        inputs_BQE = self.model.visual.block(codes_BN, schedule, scale, [self._sources.get(r) for r in rows])
        if scale == 1:
            self._begin(rows)
            positions = [text_positions(self._times[row], 1) for row in rows]
        else:
            grid = schedule.grids[scale - 1]
            positions = [grid_positions(*grid, scale, self._times[row], self.model.config) for row in rows]
        return self.model.code_logits(self._extend(rows, inputs_BQE, positions))

    def read_images(self, rows: Sequence[int], codes_BN: Tensor, schedule: ScaleSchedule) -> Tensor:
        """Append images that are only read, as in a context; return the last hidden states [B, E]."""
        codes_BN = codes_BN.to(self.device, non_blocking=True)
        begin_BQE = self.model.visual.block(codes_BN, schedule, 1)
        self._extend(rows, begin_BQE, [text_positions(self._times[row], 1) for row in rows])
        config = self.model.config
        for scale, inputs_BQE in self.model.visual.context(codes_BN, schedule, config.context_mode):
            grid = schedule.grids[scale - 1]
            positions = [grid_positions(*grid, scale, self._times[row], config) for row in rows]
            self._extend(rows, inputs_BQE, positions)
        return self.end_image(rows, schedule)

    def end_image(self, rows: Sequence[int], schedule: ScaleSchedule) -> Tensor:
        """Append `<eoi>` after all scales; return hidden states [B, E]."""
        for row in rows:
            self._times[row] += len(schedule.grids) + 1
        nothing = torch.empty(len(rows), 0, dtype=torch.int64, device=self.device)
        return self._append_token(rows, self.model.visual.eoi(nothing))

    def _begin(self, rows: Sequence[int]) -> None:
        """Give empty rows the model's beginning-of-text token: its training had it without a prompt, too."""
        begin_id, empty = self.model.config.begin_id, [row for row in rows if not self._lengths[row]]
        if begin_id is not None and empty:
            self.append_text(empty, [begin_id] * len(empty))

    def _append_token(self, rows: Sequence[int], inputs_BQE: Tensor) -> Tensor:
        positions = [text_positions(self._times[row], 1) for row in rows]
        for row in rows:
            self._times[row] += 1
        return self._extend(rows, inputs_BQE, positions)[:, -1]

    def _extend(self, rows: Sequence[int], inputs_BQE: Tensor, positions: Sequence[Positions]) -> Tensor:
        """Hidden states [B, Q, E] of new positions, which attend to their whole row and each other."""
        count = inputs_BQE.shape[1]
        # Neighbouring rows of equal length go through attention together.
        runs: list[tuple[slice, int]] = []
        for (_, length), group in groupby(enumerate(rows), lambda at: (at[1] - at[0], self._lengths[at[1]])):
            members = [row for _, row in group]
            runs.append((slice(members[0], members[-1] + 1), length))

        def attend(layer: int, queries: Tensor, keys: Tensor, values: Tensor, /) -> Tensor:
            by_row = (x.view(-1, count, *x.shape[1:]) for x in (queries, keys, values))
            pieces = (torch.split(x, [run.stop - run.start for run, _ in runs]) for x in by_row)
            mixed = []
            for (run, length), q_BQHD, k_BQGD, v_BQGD in zip(runs, *pieces, strict=True):
                keys_RSGD = self._keys_LRSGD[layer, run, : length + count]
                values_RSGD = self._values_LRSGD[layer, run, : length + count]
                keys_RSGD[:, length:] = k_BQGD
                values_RSGD[:, length:] = v_BQGD
                mixed.append(dot_product_attention(q_BQHD, keys_RSGD, values_RSGD, None))
            return torch.cat(mixed).flatten(0, 1)

        for row in rows:
            self._lengths[row] += count
        positions_T3 = torch.from_numpy(np.concatenate(positions)).to(self.device, non_blocking=True)
        rotation = rotations(positions_T3, self.model.config)
        inputs_TE = inputs_BQE.flatten(0, 1).to(self.dtype)
        hidden_TE: Tensor = self.model.model(inputs_TE, rotation, attend)
        return hidden_TE.view_as(inputs_BQE)
