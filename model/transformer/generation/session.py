"""Run the model incrementally for generation: prefill contexts, then append text and scales to one cache.

For guidance, a document may have several rows that see different parts of it. A row's results do not depend
on the other rows, so a call with many positions goes through the layers a few rows at a time.

Shapes: B rows of a call, Q new positions of a row, T positions of a forward pass, N codes so far, V codes, E
hidden width, L cells of a scale, C x H x W features of an image, D width of a head.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from contextlib import nullcontext
from dataclasses import dataclass

import numpy as np
import torch
from torch import Tensor

from nextscale.model.portable_ops import copy_to_device
from nextscale.model.scales import ScaleSchedule
from nextscale.model.transformer.generation.chunks import row_chunks
from nextscale.model.transformer.generation.gpu_steps import rotating_together
from nextscale.model.transformer.generation.kv_cache import KeyValueCache
from nextscale.model.transformer.model import NextScaleTransformer
from nextscale.model.transformer.network.attention import Attend, PackedAttention
from nextscale.model.transformer.network.bucketed_attention import BucketedAttention
from nextscale.model.transformer.sequence.layout import (
    ImagePart,
    PackedBatch,
    Part,
    duration,
    pack,
    position_count,
    with_begin,
)
from nextscale.model.transformer.sequence.passes import Indices, list_pass_cells
from nextscale.model.transformer.sequence.positions import (
    Positions,
    grid_positions,
    rotations,
    text_positions,
)

_MIN_SHARED_POSITIONS = 64
"""The minimum length of a context that a CPU computes only once for all the rows that share it."""


@dataclass(frozen=True)
class PreparedScale:
    """The inputs that all passes of a scale share, because they do not depend on that scale's codes."""

    rows: Sequence[int]
    inputs_BLE: Tensor
    """The input embeddings of all cells, without the part that comes from earlier passes."""
    positions: Sequence[Positions]
    """The RoPE positions [L, 3] of the scale's cells in each row."""
    coarse_BCHW: Tensor | None
    """The features of the coarser scales. They are None for scale 1, and for a model without passes."""
    rotation_2BLD: Tensor | None = None
    """On a GPU, the RoPE cosines and sines of `positions`, which are computed once for all passes."""


@dataclass(frozen=True)
class _RecordedPass:
    """The inputs with which one pass went through the layers."""

    rows: Sequence[int]
    inputs_BQE: Tensor
    rotation_2BQD: Tensor


class Session:
    """The state of a batch of sequences during generation: their key-value cache and current RoPE positions.

    It has `rows` sequences of up to `capacity` positions each. With `records`, a session on a GPU keeps the
    inputs of its passes for another session's `catch_up`.
    """

    def __init__(self, model: NextScaleTransformer, rows: int, capacity: int, records: bool = False) -> None:
        self.model = model
        weight = model.visual_head.weight
        self.device, self.dtype = weight.device, weight.dtype
        self._cache = KeyValueCache(model.config, rows, capacity, weight)
        self._times = [0] * rows
        self._sources: dict[int, Tensor] = {}
        self._texts: list[list[int]] = [[] for _ in range(rows)]
        self._on_gpu, self._records = weight.is_cuda, records
        self._recorded: list[_RecordedPass] = []

    def read(self, rows: Sequence[int], contexts: Sequence[Sequence[Part]]) -> Tensor:
        """Clear some sequences (`rows`) of the key-value cache, and prefill each with its non-empty context.

        Returns the last hidden state [B, E] of each. A long context that consists of the same objects in
        several rows is computed once.
        """
        config, longest = self.model.config, 1
        sharing: dict[object, list[int]] = {}
        sources: dict[int, ImagePart] = {}
        self.clear(rows)
        for row, parts in zip(rows, contexts, strict=True):
            if images := [part for part in parts if isinstance(part, ImagePart)]:
                sources[row] = images[-1]
            whole = with_begin(parts, config)
            self._times[row] = sum(map(duration, whole))
            self._texts[row] = [
                int(one) for part in whole if not isinstance(part, ImagePart) for one in part.ids
            ]
            longest = max(longest, length := position_count(parts, config.context_mode))
            is_shared = self._on_gpu or length >= _MIN_SHARED_POSITIONS
            sharing.setdefault(tuple(map(id, parts)) if is_shared else row, []).append(row)
        self.set_sources(sources)
        groups, context_of = list(sharing.values()), dict(zip(rows, contexts, strict=True))
        last: dict[int, Tensor] = {}
        for chunk in row_chunks(len(groups), longest):
            hidden_BE = self._read(groups[chunk], [context_of[group[0]] for group in groups[chunk]])
            for group, hidden_E in zip(groups[chunk], hidden_BE, strict=True):
                last |= dict.fromkeys(group, hidden_E)
        return torch.stack([last[row] for row in rows])

    def _read(self, groups: Sequence[Sequence[int]], contexts: Sequence[Sequence[Part]]) -> Tensor:
        """Run the contexts through the model as one pack, and return the last hidden state [B, E] of each.

        Each context's keys and values are copied into all the cache rows that its entry of `groups` lists.
        """
        batch = pack(contexts, self.model.config).to(self.device)
        attend = self._prefill_together(groups, batch) if self._on_gpu else self._prefill_each(groups, batch)
        rotation = rotations(batch.positions_T3, self.model.config)
        hidden_TE = self._run_layers(self.model.embed(batch), rotation, attend)
        return torch.stack([hidden_TE[stop - 1] for _, stop in batch.spans])

    def _prefill_each(self, groups: Sequence[Sequence[int]], batch: PackedBatch) -> Attend:
        """Return an attention function that attends and fills the cache document by document."""
        packed = PackedAttention(batch)

        def attend(layer: int, queries: Tensor, keys: Tensor, values: Tensor, /) -> Tensor:
            for group, (start, stop) in zip(groups, batch.spans, strict=True):
                for row in group:
                    self._cache.fill(layer, row, keys[start:stop], values[start:stop])
            return packed(layer, queries, keys, values)

        return attend

    def _prefill_together(self, groups: Sequence[Sequence[int]], batch: PackedBatch) -> Attend:
        """Return an attention function whose number of kernels does not depend on the number of documents."""
        padded = BucketedAttention(batch)
        spans = {row: span for group, span in zip(groups, batch.spans, strict=True) for row in group}
        fill = self._cache.prepare_fill(spans)

        def attend(layer: int, queries: Tensor, keys: Tensor, values: Tensor, /) -> Tensor:
            fill(layer, keys, values)
            return padded(layer, queries, keys, values)

        return attend

    def _run_layers(self, inputs_TE: Tensor, rotation: Sequence[Tensor], attend: Attend) -> Tensor:
        is_plain = not self._on_gpu or torch.is_grad_enabled()
        with nullcontext() if is_plain else rotating_together(self.model.model):
            hidden_TE: Tensor = self.model.model(inputs_TE.to(self.dtype), tuple(rotation), attend)
        return hidden_TE

    def clear(self, rows: Sequence[int]) -> None:
        """Empty some sequences of the key-value cache, and forget their positions, texts and last images."""
        for row in rows:
            self._cache.lengths[row] = self._times[row] = 0
            self._sources.pop(row, None)
            self._texts[row].clear()
        self._recorded = [one for one in self._recorded if set(rows).isdisjoint(one.rows)]

    def set_sources(self, images: Mapping[int, ImagePart]) -> None:
        """Do what `set_source` does for each row. A GPU handles all images of a schedule in one batch."""
        if "source" not in self.model.config.extra_inputs:
            return
        batches: dict[object, list[int]] = {}
        for row, image in images.items():
            batches.setdefault(image.schedule if self._on_gpu else row, []).append(row)
        for rows in batches.values():
            codes_BN = torch.from_numpy(np.stack([images[row].inputs for row in rows]).astype(np.int64))
            sum_BCHW = self.model.visual.summed(
                copy_to_device(codes_BN, self.device), images[rows[0]].schedule
            )
            self._sources |= zip(rows, sum_BCHW, strict=True)

    def append_text(self, rows: Sequence[int], ids: Sequence[int]) -> Tensor:
        """Append one text token to each row, and return the new hidden states [B, E]."""
        for row, one in zip(rows, ids, strict=True):
            self._texts[row].append(one)
        ids_BQ = copy_to_device(torch.tensor(ids)[:, None], self.device)
        return self._append_token(rows, self.model.model.embed_tokens(ids_BQ))

    def scale_logits(
        self, rows: Sequence[int], codes_BN: Tensor, schedule: ScaleSchedule, scale: int
    ) -> Tensor:
        """Append a scale to each row, and return its logits [B, Q, V], given the codes of the coarser scales.

        Call this for each scale in order. For a model with passes, `codes_BN` must also include the codes of
        this scale.
        """
        return self.model.code_logits(self.scale_states(rows, codes_BN, schedule, scale))

    def scale_states(
        self,
        rows: Sequence[int],
        codes_BN: Tensor,
        schedule: ScaleSchedule,
        scale: int,
        sum_BCHW: Tensor | None = None,
    ) -> Tensor:
        """Append a scale to each cached sequence in `rows`, and return the scale's hidden states [B, Q, E].

        Call this for each scale in order. `codes_BN` holds the codes of the coarser scales and, if the scale
        is predicted in several passes, its own codes too. `sum_BCHW` is the sum of the coarser scales'
        features, if the caller has kept it.

        Raises:
            ValueError: the scale has several passes, and `codes_BN` lacks its codes.
        """
        passes = list_pass_cells(schedule.grids[scale - 1], self.model.config.passes)
        length = schedule.lengths[scale - 1]
        own_BL = codes_BN[:, schedule.starts[scale - 1] :][:, :length]
        if len(passes) > 1 and own_BL.shape[1] < length:
            raise ValueError(f"scale {scale} is predicted in passes, so its states depend on its own codes")
        prepared = self.prepare_scale(rows, codes_BN, schedule, scale, sum_BCHW)
        if len(passes) == 1:  # A single pass reads none of its scale's codes, so zeros stand in for them.
            return self.append_pass(prepared, passes[0], codes_BN.new_zeros(len(rows), length))
        states = [self.append_pass(prepared, cells, own_BL) for cells in passes]
        order_Q = copy_to_device(torch.from_numpy(np.argsort(np.concatenate(passes))), self.device)
        return torch.cat(states, dim=1)[:, order_Q]

    def prepare_scale(
        self,
        rows: Sequence[int],
        codes_BN: Tensor,
        schedule: ScaleSchedule,
        scale: int,
        sum_BCHW: Tensor | None = None,
    ) -> PreparedScale:
        """Compute the inputs of the next scale of each row, for the calls of `append_pass` that follow.

        `codes_BN` holds the codes of the coarser scales. `sum_BCHW` is the sum of their features, if the
        caller has kept it. At scale 1, this also appends the model's beginning-of-text token to empty rows.
        """
        codes_BN, sources = copy_to_device(codes_BN, self.device), [self._sources.get(r) for r in rows]
        visual = self.model.visual
        if scale == 1:
            inputs_BLE, coarse_BCHW = visual.block(codes_BN, schedule, scale), None
            self._begin(rows)
            positions = [text_positions(self._times[row], 1) for row in rows]
        else:
            inputs_BLE, coarse_BCHW = visual.embed_coarser_scales(
                codes_BN, schedule, scale, sources, sum_BCHW
            )
            positions = self._cells(rows, schedule, scale)
        if visual.extra and "prompt" in visual.extra:
            inputs_BLE = inputs_BLE + visual.extra["prompt"](self._mean_texts(rows))[:, None]
        rotation_2BLD = None
        if self._on_gpu:
            positions_BL3 = copy_to_device(torch.from_numpy(np.stack(positions)), self.device)
            rotation_2BLD = torch.stack(rotations(positions_BL3, self.model.config))
        return PreparedScale(
            rows, inputs_BLE, positions, coarse_BCHW if visual.passes else None, rotation_2BLD
        )

    def append_pass(self, prepared: PreparedScale, cells: Indices, codes_BL: Tensor) -> Tensor:
        """Append one pass (a group of a scale's cells that are sampled together) to each cached sequence.

        Returns the final hidden states [B, Q, E] of those cells. Call this for each pass in order.

        Args:
            prepared: the result of `prepare_scale`.
            cells: the cells of the pass, from `list_pass_cells`.
            codes_BL: the codes of this scale. Only the codes of earlier passes affect the result.
        """
        inputs_BQE, rotation_2BQD = prepared.inputs_BLE, prepared.rotation_2BLD
        if prepared.coarse_BCHW is not None:
            codes_BL = copy_to_device(codes_BL, self.device)
            cells_Q = copy_to_device(torch.from_numpy(cells), self.device)
            earlier_BQE = self.model.visual.embed_pass(prepared.coarse_BCHW, codes_BL, cells)
            inputs_BQE = inputs_BQE[:, cells_Q] + earlier_BQE
            rotation_2BQD = None if rotation_2BQD is None else rotation_2BQD[:, :, cells_Q]
        if rotation_2BQD is None:
            has_passes = prepared.coarse_BCHW is not None
            positions = [one[cells] for one in prepared.positions] if has_passes else prepared.positions
            return self._extend(prepared.rows, inputs_BQE, positions)
        if self._records:
            self._recorded.append(_RecordedPass(prepared.rows, inputs_BQE, rotation_2BQD))
        return self._extend(prepared.rows, inputs_BQE, rotation_2BQD)

    def catch_up(self, other: Session) -> None:
        """Append all the passes of the images that `other` has most recently worked on, in one masked call.

        `other` must be a recording session on a GPU. Both sessions must have read the same contexts.
        """
        rows = other._recorded[-1].rows
        # A branch of guidance may end before the last scale, so an earlier pass may have more rows.
        passes = [one for one in other._recorded if rows[0] in one.rows]
        inputs, rotation = [], []
        for one in passes:
            own_B: slice | Tensor = slice(None)
            if one.rows != rows:
                own_B = copy_to_device(torch.tensor([one.rows.index(row) for row in rows]), self.device)
            inputs.append(one.inputs_BQE[own_B].to(self.dtype))
            rotation.append(one.rotation_2BQD[:, own_B])
        counts = [one.shape[1] for one in inputs]
        self._begin(rows)
        self._extend(rows, torch.cat(inputs, 1), torch.cat(rotation, 2), np.repeat(np.cumsum(counts), counts))

    def _mean_texts(self, rows: Sequence[int]) -> Tensor:
        """Return the mean embedding [B, E] of each row's text so far, or zeros for a row without text."""
        texts = [self._texts[row] for row in rows]
        if self._on_gpu:
            longest = max(1, *map(len, texts))
            ids_BQ = torch.tensor([text + [-1] * (longest - len(text)) for text in texts])
            ids_BQ, is_text_BQ = copy_to_device(torch.stack([ids_BQ.clamp(min=0), ids_BQ >= 0]), self.device)
            embedded_BQE = self.model.model.embed_tokens(ids_BQ)
            sum_BE = (embedded_BQE * is_text_BQ[..., None]).sum(1, dtype=torch.float32)
            means_BE: Tensor = sum_BE / is_text_BQ.sum(1, keepdim=True).clamp(min=1)
            return means_BE.to(self.dtype)
        ids_T = torch.tensor([one for text in texts for one in text], dtype=torch.int64)
        embedded_TE = self.model.model.embed_tokens(copy_to_device(ids_T, self.device))
        pieces = torch.split(embedded_TE, list(map(len, texts)))
        return torch.stack([piece.sum(0) / max(1, len(piece)) for piece in pieces])

    def read_images(self, rows: Sequence[int], codes_BN: Tensor, schedule: ScaleSchedule) -> Tensor:
        """Append a whole image to each row as a context image, and return the last hidden states [B, E]."""
        codes_BN = copy_to_device(codes_BN, self.device)
        begin_BQE = self.model.visual.block(codes_BN, schedule, 1)
        self._extend(rows, begin_BQE, [text_positions(self._times[row], 1) for row in rows])
        mode = self.model.config.context_mode
        for scale, inputs_BQE in self.model.visual.context(codes_BN, schedule, mode):
            self._extend(rows, inputs_BQE, self._cells(rows, schedule, scale))
        return self.end_image(rows, schedule)

    def end_image(self, rows: Sequence[int], schedule: ScaleSchedule) -> Tensor:
        """Append `<eoi>` to each row after an image's last scale, and return its hidden states [B, E]."""
        for row in rows:
            self._times[row] += len(schedule.grids) + 1
        nothing = torch.empty(len(rows), 0, dtype=torch.int64, device=self.device)
        return self._append_token(rows, self.model.visual.eoi(nothing))

    def _cells(self, rows: Sequence[int], schedule: ScaleSchedule, scale: int) -> list[Positions]:
        """Return the RoPE positions of a scale's cells for each row."""
        grid, times = schedule.grids[scale - 1], [self._times[row] for row in rows]
        at_time = {time: grid_positions(*grid, scale, time, self.model.config) for time in set(times)}
        return [at_time[time] for time in times]

    def _begin(self, rows: Sequence[int]) -> None:
        """Append the model's beginning-of-text token to empty rows, as training does without a prompt."""
        begin_id, empty = self.model.config.begin_id, [row for row in rows if not self._cache.lengths[row]]
        if begin_id is not None and empty:
            self.append_text(empty, [begin_id] * len(empty))

    def _append_token(self, rows: Sequence[int], inputs_BQE: Tensor) -> Tensor:
        positions = [text_positions(self._times[row], 1) for row in rows]
        for row in rows:
            self._times[row] += 1
        return self._extend(rows, inputs_BQE, positions)[:, -1]

    def _extend(
        self,
        rows: Sequence[int],
        inputs_BQE: Tensor,
        positions: Sequence[Positions] | Tensor,
        visible_Q: Indices | None = None,
    ) -> Tensor:
        """Run new inputs through the decoder and cache them, and return their hidden states [B, Q, E].

        Args:
            positions: the RoPE positions in each row, or their cosines and sines [2, B, Q, D].
            visible_Q: the number of new positions that each of them attends to, besides its whole row. By
                default, they all attend to each other.
        """

        def one_pass(chunk: slice) -> Tensor:
            if isinstance(positions, Tensor):
                rotation = positions[:, chunk].flatten(1, 2).unbind()
            else:
                positions_T3 = torch.from_numpy(np.concatenate(positions[chunk]))
                rotation = rotations(copy_to_device(positions_T3, self.device), self.model.config)
            attend = self._cache.extend(rows[chunk], inputs_BQE.shape[1], visible_Q)
            return self._run_layers(inputs_BQE[chunk].flatten(0, 1), rotation, attend)

        passes = [one_pass(chunk) for chunk in row_chunks(*inputs_BQE.shape[:2])]
        return (passes[0] if len(passes) == 1 else torch.cat(passes)).view_as(inputs_BQE)
