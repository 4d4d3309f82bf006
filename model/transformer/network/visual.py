"""Compute the transformer's inputs at image positions, from embeddings of codes, scales and markers.

A block's *label* is the embedding of its scale and of the image's number of scales. The *connector* is the
small MLP that maps code features to the hidden width. Training and generation both compute the features from
the tables of `cell_tables.py`. A pack has one set of tables for all its images. Generation has the tables of
one block of one image, and applies them to a batch of codes.

Shapes: B rows of a batch, N codes of a row, P cells, L labels, C width of a code's row, A = B * C, E hidden
width, F features of a cell, T positions of the images of a pack. `cell_tables.py` has the other letters.
"""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np
import torch
from torch import Tensor, nn
from torch.nn.functional import embedding, gelu, pad

from nextscale.model.autocast import suspend_autocast
from nextscale.model.portable_ops import copy_together
from nextscale.model.residual_convolutions import convolve_maps, filter_width
from nextscale.model.transformer.config import TransformerConfig
from nextscale.model.transformer.network.cell_tables import (
    CellTables,
    ImageLayout,
    build_cell_tables,
    count_window_cells,
)
from nextscale.model.transformer.network.extra_inputs import POSITION_FEATURES, WINDOW_CELLS, ExtraInputs
from nextscale.model.transformer.sequence.layout import ImageGroup
from nextscale.model.transformer.sequence.passes import PassInputs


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
        self._config = config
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
        """Return the input embeddings [T, E] at all positions of a pack's images, group after group.

        Every layer is called exactly once, even if there are no images. Processes that train together on
        different packs must gather weights and reduce gradients in the same order.
        """
        groups = [(_describe_layout(group), len(group.inputs_IN)) for group in images]
        labels = [(scale, len(one.schedule.grids)) for one, _ in groups for scale in (1, *one.scales)]
        on_cpu = (
            torch.arange(2, dtype=torch.int32),
            *_index_positions(groups),
            *tabulate_labels(labels, self.scale.embedding_dim),
            *build_cell_tables(groups, self._config),
        )
        markers_2, inputs_T, label_T, scales_L, counts_LE, *rest = copy_together(
            on_cpu, self.markers.weight.device
        )
        codes = [one.flatten() for g in images for one in (g.inputs_IN, *(g.source or ())[1:])]
        tables, rows_NBC = CellTables(*rest), self.embed_codes(torch.cat([markers_2[:0], *codes])[None])
        cells_BPE, known = self.embed_cells(tables, rows_NBC)
        if self.passes:
            cells_BPE = cells_BPE + self.embed_passes(tables, rows_NBC, known)
        inputs_TE = embedding(inputs_T, torch.cat([self.markers(markers_2), cells_BPE.squeeze(0)]))
        return inputs_TE + _gather(self.embed_labels(scales_L, counts_LE), label_T)

    def embed_codes(self, codes_BN: Tensor) -> Tensor:
        """Return the fp32 embeddings [1 + N, B, C] of codes, after the row of zeros that tables need."""
        return pad(self.codebook(codes_BN.T).float(), (0, 0, 0, 0, 1, 0))

    def embed_cells(
        self, tables: CellTables, rows_NBC: Tensor, has_source_B: Tensor | None = None
    ) -> tuple[Tensor, tuple[Tensor, Tensor]]:
        """Return the cells' input embeddings [B, P, E], without their labels and the part of `embed_passes`.

        The second result holds the features that `embed_passes` needs from the coarser scales and the grid.

        Args:
            rows_NBC: the result of `embed_codes`. A predicted block reads only the codes of coarser scales.
            has_source_B: whether each row sees the source image of the tables. By default, all rows do.
                Any leading axes are added to the embeddings.
        """
        with suspend_autocast(rows_NBC):
            resized_UA = self._resize_maps(tables, rows_NBC)
        counts, dtype = count_window_cells(self._config), self.codebook.weight.dtype
        windows_PZBC = torch.unflatten(_gather(resized_UA, tables.windows_PZ), 2, rows_NBC.shape[1:])
        own_BPC1, neighbours_BPCZ, source_BPCZ, so_far_BPC1, coarse_BPCZ = torch.split(
            windows_PZBC.permute(2, 0, 3, 1), list(counts.values()), dim=3
        )
        constants_PF = tables.constants_UF
        if constants_PF.numel():
            constants_PF = embedding(tables.constants_P, constants_PF).to(dtype)
        features = {}
        if self.extra and "position" in self.extra:
            features["position"], constants_PF = constants_PF.tensor_split([POSITION_FEATURES], dim=1)
        if counts["neighbours"]:
            features["neighbours"] = (neighbours_BPCZ - own_BPC1).flatten(2)
        if counts["source"]:
            centre_BPC1 = source_BPCZ[..., WINDOW_CELLS // 2, None]
            source_BPF = torch.cat(
                [(centre_BPC1 - so_far_BPC1).flatten(2), (source_BPCZ - centre_BPC1).flatten(2)], 2
            )
            features["source"] = (
                source_BPF if has_source_B is None else source_BPF * has_source_B[..., None, None]
            )
        inputs_BPE = self.connect(gelu(self.widen(own_BPC1.flatten(2).to(dtype))))
        for name, network in self.extra.items() if self.extra else ():
            if name in features:
                inputs_BPE = inputs_BPE + network(features[name].to(dtype))
        return inputs_BPE, (coarse_BPCZ.flatten(2), constants_PF)

    def embed_passes(
        self, tables: CellTables, rows_NBC: Tensor, known: tuple[Tensor, Tensor], cells: slice = slice(None)
    ) -> Tensor:
        """Return the embeddings [B, P, E] that condition some cells on the earlier passes of their scale.

        `known` comes from `embed_cells`. `rows_NBC` must include the codes of the earlier passes.
        """
        assert self.passes is not None
        coarse_BPF, constants_PF = known[0][:, cells], known[1][cells]
        earlier_PZA = embedding(tables.earlier_PZ[cells], rows_NBC.flatten(1), padding_idx=0)
        earlier_BPF = torch.unflatten(earlier_PZA, 2, rows_NBC.shape[1:]).permute(2, 0, 3, 1).flatten(2)
        features_BPF = torch.cat(
            [coarse_BPF, earlier_BPF, constants_PF.expand(len(coarse_BPF), -1, -1)], dim=2
        )
        inputs_BPE: Tensor = self.passes(features_BPF.to(self.codebook.weight.dtype))
        return inputs_BPE

    def embed_labels(self, scales_L: Tensor, counts_LE: Tensor) -> Tensor:
        """Embed the result of `tabulate_labels`, as one vector for each label: [L, E]."""
        counts_LE = (counts_LE / self.count_divisor).to(self.scale.weight.dtype)
        labels_LE: Tensor = self.scale(scales_L) + self.scale_count(counts_LE)
        return labels_LE

    def _resize_maps(self, tables: CellTables, rows_NBC: Tensor) -> Tensor:
        """Return the cells [J * Y * X, A] of all resized maps. The rows of a batch count as more channels."""
        maps_MHWA = embedding(tables.maps_SKHW.flatten(0, 1), rows_NBC.flatten(1), padding_idx=0)
        if len(tables.enlarge_MHH):
            added_MHWA = _resize(maps_MHWA, tables.enlarge_MHH, tables.enlarge_MWW)
            if self.filters is not None:
                added_BMCHW = torch.unflatten(added_MHWA, 3, rows_NBC.shape[1:]).permute(3, 0, 4, 1, 2)
                added_BMCHW = convolve_maps(added_BMCHW, self.filters(tables.filter_M))
                added_MHWA = added_BMCHW.permute(1, 3, 4, 0, 2).flatten(3)
            stacks, depth = tables.maps_SKHW.shape[:2]
            # On a CPU, this product is several times as fast as `cumsum` along an outer axis.
            earlier_SKK = tables.sums_KK.expand(stacks, -1, -1)
            sums_MHWA = earlier_SKK.bmm(added_MHWA.reshape(stacks, depth, -1)).view(maps_MHWA.shape)
            maps_MHWA = sums_MHWA if self.accumulated else torch.cat([maps_MHWA, sums_MHWA])
        chosen_JHWA = torch.unflatten(
            embedding(tables.chosen_J, maps_MHWA.flatten(1)), 1, maps_MHWA.shape[1:]
        )
        return _resize(chosen_JHWA, tables.resize_JYH, tables.resize_JXW).flatten(0, 2)


def tabulate_labels(labels: Sequence[tuple[int, int]], width: int) -> tuple[Tensor, Tensor]:
    """Convert pairs of (scale, number of scales of its image) to the arguments of `embed_labels`, on the CPU.

    The number of scales becomes a sinusoidal embedding [L, E], with frequencies from 1 to 1/10,000.
    """
    scales_L, counts_L = np.array(labels, np.int32).reshape(-1, 2).T
    distinct, inverse_L = np.unique(counts_L, return_inverse=True)
    angles = distinct[:, None] * 10_000.0 ** -(np.arange((width + 1) // 2) * 2 / width)
    waves = np.concatenate([np.sin(angles), np.cos(angles)], axis=1, dtype=np.float32)[:, :width]
    return torch.from_numpy(scales_L - 1), torch.from_numpy(waves[inverse_L])


def _resize(maps_JHWA: Tensor, rows_JYH: Tensor, columns_JXW: Tensor) -> Tensor:
    """Resize each map with its own pair of matrices: [J, Y, X, A]."""
    maps_JYWA = torch.unflatten(rows_JYH.bmm(maps_JHWA.flatten(2)), 2, maps_JHWA.shape[2:])
    maps_JXYA = columns_JXW.bmm(maps_JYWA.transpose(1, 2).flatten(2))
    return torch.unflatten(maps_JXYA, 2, (-1, maps_JHWA.shape[3])).transpose(1, 2)


def _gather(rows: Tensor, numbers: Tensor) -> Tensor:
    """Look up rows of a matrix by their numbers, which start at 1. The number 0 gives zeros."""
    return embedding(numbers, pad(rows, (0, 0, 1, 0)), padding_idx=0)


def _describe_layout(group: ImageGroup) -> ImageLayout:
    last = group.scales or len(group.schedule.grids)
    scales = range({"shifted": 2, "native": 1, "final": last}[group.mode], last + 1)
    return ImageLayout(group.schedule, group.mode, scales, group.source[0] if group.source else None)


def _index_positions(groups: Sequence[tuple[ImageLayout, int]]) -> Tensor:
    """Return two indices for each position of the images, [2, T]: one into the inputs, one into the labels.

    The inputs are `<boi>`, `<eoi>` and then all cells. The labels are none for `<eoi>`, and then each group's
    labels of `<boi>` and of its blocks.
    """
    found, cell, label = [np.zeros((2, 0), np.int32)], 2, 1
    for layout, count in groups:
        lengths = layout.schedule.lengths[layout.scales.start - 1 : layout.scales.stop - 1]
        indices = np.zeros((2, count, sum(lengths) + 2), np.int32)
        indices[0, :, 1:-1] = cell + np.arange(count * sum(lengths)).reshape(count, sum(lengths))
        indices[0, :, -1] = 1
        indices[1, :, :-1] = label + np.repeat(np.arange(len(lengths) + 1), [1, *lengths])
        found.append(indices.reshape(2, -1))
        cell, label = cell + count * sum(lengths), label + len(lengths) + 1
    return torch.from_numpy(np.concatenate(found, axis=1))
