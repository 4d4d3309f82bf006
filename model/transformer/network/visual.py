"""Compute the transformer's inputs at image positions, from embeddings of codes, scales and markers.

A block's *label* is the embedding of its scale and of the image's number of scales. The *connector* is the
small MLP that maps code features to the hidden width.

Shapes: I images of one schedule, N tokens of an image, M positions of an image, P positions of several
images, L labels, H x W cells of a grid, C width of a code's row, E hidden width, K residual convolutions of
the tokenizer, F parameters of one convolution, Q cells of a pass.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence

import numpy as np
import torch
from torch import Tensor, nn
from torch.nn.functional import embedding, gelu, interpolate, pad

from nextscale.model.portable_ops import copy_to_device, resize_by_area
from nextscale.model.residual_convolutions import convolve, filter_width
from nextscale.model.scales import ScaleSchedule
from nextscale.model.transformer.config import ContextMode, TransformerConfig
from nextscale.model.transformer.network.extra_inputs import (
    ExtraInputs,
    optional_source_features,
    source_features,
)
from nextscale.model.transformer.network.joined_scales import (
    build_extra_features,
    build_pass_features,
    join_scales,
)
from nextscale.model.transformer.sequence.layout import ImageGroup
from nextscale.model.transformer.sequence.passes import Indices, PassInputs

Blocks = dict[int, Tensor]
"""A map from a scale's number to the input features [P, C or more] of its cells, image after image."""


class VisualEmbedding(nn.Module):
    """The module that computes the input embeddings at an image's positions: `<boi>`, its blocks, `<eoi>`.

    In a predicted image, the input of block s is connector(bicubic upsampling of the code rows of scale s - 1
    to grid s). An image that is only read may use each scale's own codes, or the sum of all scales on the
    last grid. `<boi>` and the blocks also carry embeddings of their scale and of the image's number of
    scales. Scales are summed as in the tokenizer, so its residual convolutions, if any, are copied here like
    its codebook.
    """

    def __init__(self, config: TransformerConfig) -> None:
        super().__init__()
        self.accumulated = config.input_features == "accumulated"
        self.codebook = nn.Embedding(config.codebook_size, config.codebook_width)
        self.widen = nn.Linear(config.codebook_width, config.hidden)
        self.connect = nn.Linear(config.hidden, config.hidden)
        self.markers = nn.Embedding(2, config.hidden)
        self.scale = nn.Embedding(config.max_scales, config.hidden)
        self.scale_count = nn.Linear(config.hidden, config.hidden, bias=False)
        # The sinusoid is the same for all cells. Undivided, it soon becomes a constant that drowns the codes.
        self.count_divisor = config.hidden if config.width_scaled else 1
        self.filters: nn.Embedding | None = None
        if config.residual_convolutions:
            self.filters = nn.Embedding(config.residual_convolutions, filter_width(config.codebook_width))
        self.extra = ExtraInputs(config) if config.extra_inputs else None
        self.passes = PassInputs(config) if config.passes > 1 else None

    def reset_parameters(self) -> None:
        """Initialise the connector for features of unit size, with the scale-count embedding at zero."""
        nn.init.normal_(self.widen.weight, std=self.widen.in_features**-0.5)
        nn.init.zeros_(self.scale_count.weight)
        if self.extra:
            self.extra.reset_parameters(is_trained=False)
        if self.passes:
            self.passes.reset_parameters(is_trained=False)

    @torch.no_grad()
    def set_filters(self, filters_KF: Tensor | None) -> None:
        """Copy the tokenizer's residual convolutions into this module, if the model uses them."""
        if self.filters is not None:
            assert filters_KF is not None
            self.filters.weight.copy_(filters_KF)

    def forward(self, images: Sequence[ImageGroup]) -> Tensor:
        """Return the input embeddings [P, E] at all positions of a pack's images, group after group.

        Every layer is called exactly once, even if there are no images. Processes that train together on
        different packs must gather weights and reduce gradients in the same order.
        """
        none = torch.empty(0, dtype=torch.int64, device=self.markers.weight.device)
        codes = [group.inputs_IN.flatten() for group in images]
        source_codes = [group.source[1].flatten() if group.source else none for group in images]
        *rows, no_rows = _apply_in_one_call(self.codebook, [*codes, *source_codes, none])
        filters_KF = self._filters()
        if filters_KF is not None:  # The filters must get a gradient even if no scales are summed.
            no_rows = no_rows + filters_KF[:0, :1]
        no_cells = pad(no_rows, (0, sum(self._feature_widths()[1:])))
        if none.is_cuda:
            return self._embed_joined_scales(images, rows, filters_KF, no_cells)
        blocks = [
            self._blocks(
                rows_PC.reshape(*group.inputs_IN.shape, -1),
                filters_KF,
                group.schedule,
                group.mode,
                group.scales,
                group.source
                and _sum(source_PC.view(*group.source[1].shape, -1), filters_KF, group.source[0]),
            )
            for group, rows_PC, source_PC in zip(images, rows, rows[len(images) :], strict=False)
        ]
        cells = [cells_PC for found in blocks for cells_PC in found.values()]
        *shown, nothing = _apply_in_one_call(self._connect, [*cells, no_cells])
        labels_LE = self._labels(
            [(s, len(g.schedule.grids)) for g, found in zip(images, blocks, strict=True) for s in (1, *found)]
        )
        markers_2E = self.markers(torch.arange(2, device=none.device))
        inputs = _lay_out(images, [len(found) for found in blocks], shown, labels_LE, markers_2E)
        return torch.cat([*inputs, nothing + labels_LE[:0] + markers_2E[:0]])

    def _embed_joined_scales(
        self,
        images: Sequence[ImageGroup],
        rows: Sequence[Tensor],
        filters_KF: Tensor | None,
        no_cells: Tensor,
    ) -> Tensor:
        """Compute the result of `forward` in few operators, which round differently.

        `rows` holds the code embeddings of each group, followed by those of each group's source images.
        """
        cells = [
            self._join_cells(group, rows_PC, source_PC, filters_KF)
            for group, rows_PC, source_PC in zip(images, rows, rows[len(images) :], strict=False)
        ]
        cells_PE = self._connect(torch.cat([*cells, no_cells]))
        labels = [
            (scale, len(group.schedule.grids)) for group in images for scale in (1, *_list_scales(group))
        ]
        labels_LE = self._labels(labels)
        markers_2E = self.markers(torch.arange(2, device=no_cells.device))
        inputs_P, label_P = copy_to_device(torch.from_numpy(_index_positions(images)), no_cells.device)
        no_label_1E = labels_LE.new_zeros(1, labels_LE.shape[1])
        inputs_PE = embedding(inputs_P, torch.cat([markers_2E, cells_PE]))
        return inputs_PE + embedding(label_P, torch.cat([no_label_1E, labels_LE]))

    def _join_cells(
        self, group: ImageGroup, rows_PC: Tensor, source_PC: Tensor, filters_KF: Tensor | None
    ) -> Tensor:
        """Return the features [P, C or more] that `_blocks` gives a group, image after image."""
        schedule, scales, behind = group.schedule, _list_scales(group), int(group.mode == "shifted")
        rows_INC, grids = (
            rows_PC.reshape(*group.inputs_IN.shape, -1),
            schedule.grids[scales.start - 1 : scales.stop - 1],
        )
        if not scales:
            return rows_PC.new_zeros(0, sum(self._feature_widths()))
        source = None
        if group.mode == "final":
            features_ICP = _sum(rows_INC, filters_KF, schedule, scales[-1]).flatten(2)
        elif self.accumulated or group.source:
            sums_KICHW = torch.stack(_contributions(rows_INC, filters_KF, schedule, len(scales))).cumsum(0)
            features_ICP = join_scales([resize_by_area(*one) for one in zip(sums_KICHW, grids, strict=True)])
        if group.source:
            source_ICHW = _sum(source_PC.view(*group.source[1].shape, -1), filters_KF, group.source[0])
            source = join_scales([resize_by_area(source_ICHW, grid) for grid in grids]), features_ICP
        if group.mode != "final" and not self.accumulated:
            coarser = (_on_grid(rows_INC, schedule, scale - behind) for scale in scales)
            features_ICP = join_scales([_resample(*one) for one in zip(coarser, grids, strict=True)])
        parts = [features_ICP.mT]
        if self.extra and self.extra.widths:
            parts += build_extra_features(self.extra, grids, features_ICP, source)
        if self.passes:
            own_ICP = rows_INC[:, schedule.starts[1] :][:, : features_ICP.shape[2]].mT if behind else None
            parts += build_pass_features(self.passes, grids, features_ICP, own_ICP)
        return torch.cat(parts, dim=2).flatten(0, 1)

    def _blocks(
        self,
        rows_INC: Tensor,
        filters_KF: Tensor | None,
        schedule: ScaleSchedule,
        mode: ContextMode,
        scales: int | None = None,
        source_ICHW: Tensor | None = None,
    ) -> Blocks:
        """Compute the transformer's input features at each scale, from the images' code embeddings.

        `mode` selects the coarser scales' codes (`shifted`), each scale's own codes (`native`), or only the
        sum of all scales (`final`). If `scales` is given, later scales are left out.
        """
        last = scales or len(schedule.grids)
        if mode == "final":
            return {last: self._cells(_sum(rows_INC, filters_KF, schedule, last)).flatten(0, 1)}
        behind = 1 if mode == "shifted" else 0
        needs_sums = self.accumulated or source_ICHW is not None
        added = _contributions(rows_INC, filters_KF, schedule, last - behind) if needs_sums else []
        blocks = {}
        for scale in range(1 + behind, last + 1):
            grid, source_IMF = schedule.grids[scale - 1], None
            if needs_sums:
                features_ICHW = resize_by_area(torch.stack(added[: scale - behind]).sum(0), grid)
            # Only predicted images have a source, so the sum covers coarser scales.
            if source_ICHW is not None:
                source_IMF = source_features(source_ICHW, features_ICHW)
            if not self.accumulated:
                features_ICHW = _resample(_on_grid(rows_INC, schedule, scale - behind), grid)
            own_ICHW = _on_grid(rows_INC, schedule, scale) if behind and self.passes else None
            blocks[scale] = self._cells(features_ICHW, source_IMF, own_ICHW).flatten(0, 1)
        return blocks

    def block(
        self,
        codes_IN: Tensor,
        schedule: ScaleSchedule,
        scale: int,
        sources: Sequence[Tensor | None] = (),
        sum_ICHW: Tensor | None = None,
    ) -> Tensor:
        """Return the input embeddings [I, H * W, E] from which one scale is predicted.

        For scale 1, the input is `<boi>`. Only the codes of coarser scales are needed. `sources` holds each
        image's previous image, as returned by `summed`, or None. `sum_ICHW` is the sum of the coarser scales'
        `contribution`s, if the caller has kept it.

        After scale 1, a model with passes also needs the result of `embed_pass` added to each pass's cells.
        """
        if scale == 1:
            return self._marker(0, codes_IN) + self._labels([(scale, len(schedule.grids))])
        return self.embed_coarser_scales(codes_IN, schedule, scale, sources, sum_ICHW)[0]

    def embed_coarser_scales(
        self,
        codes_IN: Tensor,
        schedule: ScaleSchedule,
        scale: int,
        sources: Sequence[Tensor | None],
        sum_ICHW: Tensor | None,
    ) -> tuple[Tensor, Tensor]:
        """Resize the coarser scales' features to the grid of `scale`, and embed them as that scale's input.

        Returns the embeddings [I, H * W, E] and the resized features [I, C, H, W]. `block` describes the
        arguments, but `scale` must be at least 2.
        """
        grid, has_source = schedule.grids[scale - 1], any(source is not None for source in sources)
        if self.accumulated or has_source:
            if sum_ICHW is None:
                sum_ICHW = _sum(self.codebook(codes_IN), self._filters(), schedule, scale - 1)
            features_ICHW = resize_by_area(sum_ICHW, grid)
        source_IMF = optional_source_features(sources, features_ICHW) if has_source else None
        if not self.accumulated:
            features_ICHW = _resample(_on_grid(self.codebook(codes_IN), schedule, scale - 1), grid)
        label_1E = self._labels([(scale, len(schedule.grids))])
        return self._connect(self._cells(features_ICHW, source_IMF)) + label_1E, features_ICHW

    def embed_pass(self, coarse_ICHW: Tensor, codes_IM: Tensor, cells: Indices) -> Tensor:
        """Return the embeddings [I, Q, E] that condition the cells of one pass on the earlier passes.

        Args:
            coarse_ICHW: the resized features from `embed_coarser_scales`.
            codes_IM: the codes of this scale. Only the codes of earlier passes affect the result.
            cells: the cells of the pass, from `list_pass_cells`.
        """
        assert self.passes is not None
        own_ICHW = self.codebook(codes_IM).mT.reshape(coarse_ICHW.shape)
        inputs_IQE: Tensor = self.passes(
            self.passes.features(coarse_ICHW, own_ICHW, cells).to(own_ICHW.dtype)
        )
        return inputs_IQE

    def contribution(self, codes_IN: Tensor, schedule: ScaleSchedule, scale: int) -> Tensor:
        """Return the features [I, C, H, W] on the last grid that one scale adds to the sum of all scales."""
        enlarged_ICHW = _resample(_on_grid(self.codebook(codes_IN), schedule, scale), schedule.grids[-1])
        return convolve(enlarged_ICHW, self._filters(), scale - 1, len(schedule.grids))

    def summed(self, codes_IN: Tensor, schedule: ScaleSchedule) -> Tensor:
        """Return the sum of all scales' upsampled code embeddings on the last grid: [I, C, H, W]."""
        return _sum(self.codebook(codes_IN), self._filters(), schedule)

    def context(
        self, codes_IN: Tensor, schedule: ScaleSchedule, mode: ContextMode
    ) -> Iterator[tuple[int, Tensor]]:
        """Yield each scale's number and input embeddings [I, H * W, E] for images that are only context."""
        for scale, cells_PC in self._blocks(self.codebook(codes_IN), self._filters(), schedule, mode).items():
            inputs_PE = self._connect(cells_PC) + self._labels([(scale, len(schedule.grids))])
            yield scale, inputs_PE.view(len(codes_IN), -1, inputs_PE.shape[-1])

    def eoi(self, codes_IN: Tensor) -> Tensor:
        """Return the embedding of `<eoi>` for each image: [I, 1, E]."""
        return self._marker(1, codes_IN)

    def _connect(self, features: Tensor) -> Tensor:
        """Project the features of image tokens to the transformer's input embeddings [..., E].

        The code features go through the connector MLP. Any features for extra inputs or for passes, which
        `_cells` appends, go through their own networks, and the results are summed.
        """
        own, extra, passes = torch.split(
            features.to(self.codebook.weight.dtype), self._feature_widths(), dim=-1
        )
        inputs: Tensor = self.connect(gelu(self.widen(own)))
        if self.extra and self.extra.widths:
            inputs = inputs + self.extra(extra)
        return inputs + self.passes(passes) if self.passes else inputs

    def _feature_widths(self) -> list[int]:
        """Return the widths of the three parts of an image token's input features, with 0 for an unused part.

        The parts are the code embedding, the extra inputs such as position, and the input for sampling in
        passes.
        """
        extra, passes = sum(self.extra.widths) if self.extra else 0, self.passes.width if self.passes else 0
        return [self.codebook.embedding_dim, extra, passes]

    def _cells(
        self, features_ICHW: Tensor, source_IMF: Tensor | None = None, own_ICHW: Tensor | None = None
    ) -> Tensor:
        """Flatten a grid's features to [I, H * W, C], and append the features of any extra inputs and passes.

        `own_ICHW` has the code rows of a scale that is predicted in passes.
        """
        parts = [cells_IMC := _cells(features_ICHW)]
        if self.extra:
            parts += self.extra.features(features_ICHW, source_IMF)
        if self.passes and own_ICHW is not None:
            parts.append(self.passes.features(features_ICHW, own_ICHW))
        elif self.passes:
            parts.append(cells_IMC.new_zeros(*cells_IMC.shape[:2], self.passes.width))
        return torch.cat(parts, dim=2) if len(parts) > 1 else cells_IMC

    def _marker(self, which: int, codes_IN: Tensor) -> Tensor:
        """Return the embedding of `<boi>` (`which` is 0) or `<eoi>` (1) for each image: [I, 1, E]."""
        embedded: Tensor = self.markers(codes_IN.new_full((len(codes_IN), 1), which))
        return embedded

    def _labels(self, labels: Sequence[tuple[int, int]]) -> Tensor:
        """Embed each pair of (scale, number of scales of its image) as one vector: [L, E]."""
        weight = self.scale.weight
        scales_L = torch.tensor([scale - 1 for scale, _ in labels], dtype=torch.int64)
        counts = [sinusoid(count, self.scale.embedding_dim) / self.count_divisor for _, count in labels]
        counts_LE = torch.stack(counts) if counts else torch.empty(0, self.scale.embedding_dim)
        scales_L = copy_to_device(scales_L, weight.device)
        counts_LE = copy_to_device(counts_LE.to(weight.dtype), weight.device)
        embedded: Tensor = self.scale(scales_L) + self.scale_count(counts_LE)
        return embedded

    def _filters(self) -> Tensor | None:
        """Return the table [K, F] of residual convolutions, or None if the model has none.

        It is read by calling the layer, which gathers sharded weights.
        """
        if self.filters is None:
            return None
        every_K = torch.arange(self.filters.num_embeddings, device=self.filters.weight.device)
        filters_KF: Tensor = self.filters(every_K)
        return filters_KF


def _sum(
    rows_INC: Tensor, filters_KF: Tensor | None, schedule: ScaleSchedule, last: int | None = None
) -> Tensor:
    """Sum the code embeddings of all scales, or of scales 1 to `last`, on the last grid: [I, C, H, W]."""
    return torch.stack(_contributions(rows_INC, filters_KF, schedule, last or len(schedule.grids))).sum(0)


def _contributions(
    rows_INC: Tensor, filters_KF: Tensor | None, schedule: ScaleSchedule, last: int
) -> list[Tensor]:
    """Return the upsampled and convolved features [I, C, H, W] of each of the scales 1 to `last`."""
    grids = schedule.grids
    rows = [_resample(_on_grid(rows_INC, schedule, s), grids[-1]) for s in range(1, last + 1)]
    return [convolve(one, filters_KF, s, len(grids)) for s, one in enumerate(rows)]


def _apply_in_one_call(layer: Callable[[Tensor], Tensor], pieces: Sequence[Tensor]) -> tuple[Tensor, ...]:
    """Apply a layer to several tensors in one call, by concatenating them and splitting the result."""
    return torch.split(layer(torch.cat(list(pieces))), [len(piece) for piece in pieces])


def _lay_out(
    images: Sequence[ImageGroup],
    counts: Sequence[int],
    shown: Sequence[Tensor],
    labels_LE: Tensor,
    markers_2E: Tensor,
) -> list[Tensor]:
    """Assemble the input embeddings of each image group in sequence order: `<boi>`, the blocks, `<eoi>`."""
    block, label = iter(shown), iter(labels_LE)
    inputs = []
    for group, count in zip(images, counts, strict=True):
        each = (len(group.inputs_IN), -1, markers_2E.shape[1])
        boi = (markers_2E[:1] + next(label)).expand(each[0], 1, -1)
        blocks = [next(block).reshape(each) + next(label) for _ in range(count)]
        eoi = markers_2E[1:].expand(each[0], 1, -1)
        inputs.append(torch.cat([boi, *blocks, eoi], dim=1).flatten(0, 1))
    return inputs


def _list_scales(group: ImageGroup) -> range:
    """Return the numbers of the scales that have a block of inputs in a group's images."""
    last = group.scales or len(group.schedule.grids)
    return range({"shifted": 2, "native": 1, "final": last}[group.mode], last + 1)


def _index_positions(images: Sequence[ImageGroup]) -> Indices:
    """Return two indices for each position of the images, [2, P]: one into the inputs, one into the labels.

    The inputs are `<boi>`, `<eoi>` and then all cells. The labels are a row of zeros for `<eoi>`, and then
    each group's labels of `<boi>` and of its blocks.
    """
    found, cell, label = [np.zeros((2, 0), np.int64)], 2, 1
    for group in images:
        count, lengths = len(group.inputs_IN), [group.schedule.lengths[s - 1] for s in _list_scales(group)]
        indices_2IM = np.zeros((2, count, sum(lengths) + 2), np.int64)
        indices_2IM[0, :, 1:-1] = cell + np.arange(count * sum(lengths)).reshape(count, sum(lengths))
        indices_2IM[0, :, -1] = 1
        indices_2IM[1, :, :-1] = label + np.repeat(np.arange(len(lengths) + 1), [1, *lengths])
        found.append(indices_2IM.reshape(2, -1))
        cell, label = cell + count * sum(lengths), label + len(lengths) + 1
    return np.concatenate(found, axis=1)


def _on_grid(rows_INC: Tensor, schedule: ScaleSchedule, scale: int) -> Tensor:
    """Select the code embeddings of one scale, and reshape them to its own grid: [I, C, H, W]."""
    start, grid = schedule.starts[scale - 1], schedule.grids[scale - 1]
    rows_IMC = rows_INC[:, start : start + grid[0] * grid[1]]
    return rows_IMC.transpose(1, 2).reshape(len(rows_INC), -1, *grid)


def _cells(features_ICHW: Tensor) -> Tensor:
    """Flatten a feature map into its cells, row by row: [I, H * W, C]."""
    return features_ICHW.flatten(2).transpose(1, 2)


def sinusoid(value: float, width: int) -> Tensor:
    """Return the sinusoidal embedding [width] of a number, with frequencies from 1 to 1/10,000."""
    frequencies = 10_000.0 ** -(torch.arange((width + 1) // 2) * 2 / width)
    return torch.cat([(value * frequencies).sin(), (value * frequencies).cos()])[:width]


def _resample(features_ICHW: Tensor, grid: tuple[int, int]) -> Tensor:
    """Resize a feature map to a grid bicubically in fp32, as the tokenizer does."""
    return interpolate(features_ICHW.float(), grid, mode="bicubic", align_corners=False)
