"""Build the tables with which `visual.py` computes the features of all cells of some images at once.

A cell's features are linear in the codes' embeddings. They come from resizing the map of one scale, or a sum
of such maps, and then from reading windows. A resize is one matrix product for each axis, and a window is a
list of indices. All maps are padded to one size, so the number of operators depends neither on the number of
images nor on their schedules and scales.

    codes -> a stack of maps for each image -> (enlarged and summed) -> a resized map for each block ->
    windows

The tables depend only on the images' layout, and not on their codes. In the tables that index codes or cells,
0 selects zeros, and the numbering starts at 1.

Shapes: S stacks, K maps of a stack, M = S * K, H x W cells of a padded map, J resized maps, Y x X cells of a
padded resized map, P cells of all blocks, Z cells that one cell reads, U distinct cells, F features.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import lru_cache
from typing import Any, Literal, NamedTuple

import numpy as np
import numpy.typing as npt
import torch
from torch import Tensor

from nextscale.model.residual_convolutions import choose_filter
from nextscale.model.scales import Grid, ScaleSchedule
from nextscale.model.transformer.config import ContextMode, TransformerConfig
from nextscale.model.transformer.network.extra_inputs import WINDOW_CELLS, encode_centres
from nextscale.model.transformer.sequence.passes import PASS_WINDOW_CELLS, describe_passes

Array = npt.NDArray[Any]

_CUBIC = -0.75
"""The coefficient of torch's bicubic interpolation."""


class ImageLayout(NamedTuple):
    """The blocks of an image whose inputs are wanted. `source` is the schedule of any source image."""

    schedule: ScaleSchedule
    mode: ContextMode
    scales: range
    source: ScaleSchedule | None = None

    @property
    def reads(self) -> range:
        """The finest scale that each block reads, counted from 0."""
        behind = 2 if self.mode == "shifted" else 1
        return range(self.scales.start - behind, self.scales.stop - behind)


class CellTables(NamedTuple):
    """The indices and matrices that turn the codes of some images into the features of their cells."""

    maps_SKHW: Tensor
    """The code at each cell of each map."""
    enlarge_MHH: Tensor
    """The matrices that enlarge each map to its image's last grid. They are empty if no sums are needed."""
    enlarge_MWW: Tensor
    filter_M: Tensor
    """The residual convolution of each enlarged map."""
    sums_KK: Tensor
    """The triangular matrix that sums each map of a stack with the maps before it."""
    chosen_J: Tensor
    """The map that each resize reads. Without `accumulated` features, the sums follow the maps."""
    resize_JYH: Tensor
    resize_JXW: Tensor
    windows_PZ: Tensor
    """The resized cells that each cell reads, in the order of `count_window_cells`."""
    earlier_PZ: Tensor
    """The codes of earlier passes that each cell reads."""
    constants_UF: Tensor
    """The features that depend only on a cell's grid: its position, and then its pass."""
    constants_P: Tensor
    """The row of `constants_UF` for each cell."""


def count_window_cells(config: TransformerConfig) -> dict[str, int]:
    """Return how many resized cells a cell reads for each purpose, in their order in `windows_PZ`."""
    extras = config.extra_inputs
    return {
        "own": 1,
        "neighbours": WINDOW_CELLS * ("neighbours" in extras),
        "source": WINDOW_CELLS * ("source" in extras),
        "so_far": int("source" in extras),
        "coarse": PASS_WINDOW_CELLS[0] * (config.passes > 1),
    }


class _Padding(NamedTuple):
    """The sizes to which the maps of all images are padded, and whether the maps are summed."""

    depth: int
    maps: Grid
    resized: Grid
    has_sums: bool


def build_cell_tables(groups: Sequence[tuple[ImageLayout, int]], config: TransformerConfig) -> CellTables:
    """Build the tables for groups of images, each given by its layout and its number of images.

    The codes must come group after group: first those of all its images, then those of their sources. The
    cells are in the same order, image after image and block after block.
    """
    padding = _choose_padding([layout for layout, _ in groups if layout.scales], config)
    placed, first_code = [], 1
    for layout, count in groups:
        lengths = [one.tokens for one in (layout.schedule, layout.source) if one]
        codes = [np.zeros((count, 1), np.int32)]
        for length in lengths:
            codes.append(first_code + np.arange(count * length, dtype=np.int32).reshape(count, length))
            first_code += count * length
        if layout.scales:
            placed.append((_describe_image(layout, padding, config), np.concatenate(codes, axis=1)))
    if not placed:  # Every weight must take part in the result, so one map of zeros is computed for no cell.
        one = _describe_image(ImageLayout(_SINGLE_CELL, "native", range(1, 2)), padding, config)
        no_cells = {name: table[:0] for name, table in one.items() if name.endswith(("_P", "_PZ"))}
        placed.append(({**one, **no_cells}, np.zeros((1, 2), np.int32)))
    return _join_images(placed, padding, is_after_maps=config.input_features != "accumulated")


_SINGLE_CELL = ScaleSchedule("1", ((1, 1),))


def _choose_padding(layouts: Sequence[ImageLayout], config: TransformerConfig) -> _Padding:
    has_sums = config.input_features == "accumulated" or bool(config.residual_convolutions)
    has_sums |= any(one.source or one.mode == "final" for one in layouts)
    stacks = [stack for one in layouts for stack in _list_stacks(one, has_sums)]
    maps = [schedule.grids[-1 if has_sums else scales[-1]] for schedule, scales in stacks]
    resized = [_list_block_grids(one)[-1] for one in layouts]

    def enclose(grids: Sequence[Grid]) -> Grid:
        return max((rows for rows, _ in grids), default=1), max((columns for _, columns in grids), default=1)

    depth = max((len(scales) for _, scales in stacks), default=1)
    return _Padding(depth, enclose(maps), enclose(resized), has_sums)


def _list_stacks(layout: ImageLayout, has_sums: bool) -> list[tuple[ScaleSchedule, range]]:
    """Return the schedule and the needed scales, counted from 0, of an image and of its source."""
    own = layout.schedule, range(layout.reads.stop) if has_sums else layout.reads
    return [own, (layout.source, range(len(layout.source.grids)))] if layout.source else [own]


def _list_block_grids(layout: ImageLayout) -> list[Grid]:
    return [layout.schedule.grids[scale - 1] for scale in layout.scales]


def _join_images(
    placed: Sequence[tuple[Mapping[str, Array], Array]], padding: _Padding, is_after_maps: bool
) -> CellTables:
    """Repeat the tables of single images, and renumber them.

    Each table comes with the numbers [images, 1 + codes of an image] that its images' codes have in the
    result.
    """
    found: dict[str, list[Array]] = {name: [] for name in CellTables._fields}
    found["sums_KK"].append(np.tri(padding.depth))
    all_maps = padding.depth * sum(len(one["maps_SKHW"]) * len(codes) for one, codes in placed)
    maps = resized = constants = 0
    for one, codes in placed:
        images_I1 = np.arange(len(codes), dtype=np.int32)[:, None]
        own_maps, own_resized = padding.depth * len(one["maps_SKHW"]), len(one["chosen_J"])
        first_cell_I11 = (
            (resized + own_resized * images_I1[..., None]) * padding.resized[0] * padding.resized[1]
        )
        renumbered = {
            "maps_SKHW": codes[:, one["maps_SKHW"]],
            "earlier_PZ": codes[:, one["earlier_PZ"]],
            "chosen_J": maps
            + own_maps * images_I1
            + one["chosen_J"]
            + all_maps * is_after_maps * one["is_sum_J"],
            "windows_PZ": (one["windows_PZ"] + first_cell_I11) * (one["windows_PZ"] > 0),
            "constants_P": np.tile(constants + one["constants_P"], (len(codes), 1)),
            "constants_UF": one["constants_UF"][None],
            "sums_KK": (),
        }
        for name, tables in found.items():
            tables += list(renumbered[name]) if name in renumbered else [one[name]] * len(codes)
        maps, resized = maps + own_maps * len(codes), resized + own_resized * len(codes)
        constants += len(one["constants_UF"])
    return CellTables(
        *(
            torch.from_numpy(np.concatenate(one, dtype=np.float32 if one[0].dtype.kind == "f" else np.int32))
            for one in found.values()
        )
    )


@lru_cache(maxsize=128)
def _describe_image(layout: ImageLayout, padding: _Padding, config: TransformerConfig) -> Mapping[str, Array]:
    """Build the tables of a single image, by the names of `CellTables`. Callers must not change them."""
    schedule, stacks = layout.schedule, _list_stacks(layout, padding.has_sums)
    resizes: list[tuple[int, bool, Grid, Grid]] = []

    def resize(chosen: int, is_sum: bool, before: Grid, after: Grid) -> Array:
        """Add a resize of a map or a sum, and return the numbers [rows, columns] of the result's cells."""
        rows, columns = np.indices(after, np.int32)
        resizes.append((chosen, is_sum, before, after))
        cells: Array = 1 + ((len(resizes) - 1) * padding.resized[0] + rows) * padding.resized[1] + columns
        return cells

    blocks = []
    for scale, read, grid in zip(layout.scales, layout.reads, _list_block_grids(layout), strict=True):
        is_sum, place = (
            config.input_features == "accumulated" or layout.mode == "final",
            stacks[0][1].index(read),
        )
        own = resize(place, is_sum, schedule.grids[-1 if is_sum else read], grid)
        source = so_far = np.zeros_like(own)
        if layout.source:
            source = resize(padding.depth + len(layout.source.grids) - 1, True, layout.source.grids[-1], grid)
            so_far = own if is_sum else resize(place, True, schedule.grids[-1], grid)
        codes = 1 + schedule.starts[scale - 1] + np.arange(own.size, dtype=np.int32).reshape(grid)
        blocks.append(_describe_block(own, source, so_far, codes, layout.mode == "shifted", config))
    windows_PZ, earlier_PZ, constants_PF = map(np.concatenate, zip(*blocks, strict=True))
    matrices = [
        np.stack(
            [
                _build_resize(before[axis], after[axis], "area" if is_sum else "bicubic", padded)
                for _, is_sum, before, after in resizes
            ]
        )
        for axis, padded in enumerate(zip(padding.resized, padding.maps, strict=True))
    ]
    return _describe_stacks(stacks, padding, config) | {
        "chosen_J": np.array([chosen for chosen, *_ in resizes]),
        "is_sum_J": np.array([is_sum for _, is_sum, *_ in resizes]),
        "resize_JYH": matrices[0],
        "resize_JXW": matrices[1],
        "windows_PZ": windows_PZ,
        "earlier_PZ": earlier_PZ,
        "constants_UF": constants_PF,
        "constants_P": np.arange(len(constants_PF)),
    }


def _describe_stacks(
    stacks: Sequence[tuple[ScaleSchedule, range]], padding: _Padding, config: TransformerConfig
) -> dict[str, Array]:
    """Build the tables that arrange the codes of an image and of its source as maps, and enlarge these."""
    maps_SKHW, first_code = np.zeros((len(stacks), padding.depth, *padding.maps), np.int32), 1
    count = len(stacks) * padding.depth * padding.has_sums
    enlarge, filter_M = [np.zeros((count, side, side)) for side in padding.maps], np.zeros(count, np.int32)
    for number, (schedule, scales) in enumerate(stacks):
        for place, scale in enumerate(scales):
            rows, columns = grid = schedule.grids[scale]
            codes = first_code + schedule.starts[scale] + np.arange(rows * columns)
            maps_SKHW[number, place, :rows, :columns] = codes.reshape(grid)
            if padding.has_sums:
                at = number * padding.depth + place
                for matrices, before, after in zip(enlarge, grid, schedule.grids[-1], strict=True):
                    matrices[at] = _build_resize(before, after, "bicubic", matrices.shape[1:])
                filter_M[at] = choose_filter(scale, len(schedule.grids), config.residual_convolutions or 1)
        first_code += schedule.tokens
    return {
        "maps_SKHW": maps_SKHW,
        "enlarge_MHH": enlarge[0],
        "enlarge_MWW": enlarge[1],
        "filter_M": filter_M,
    }


def _describe_block(
    own: Array, source: Array, so_far: Array, codes: Array, has_passes: bool, config: TransformerConfig
) -> tuple[Array, Array, Array]:
    """Return the windows, the earlier codes and the constant features of one block's cells.

    The arrays hold the numbers of the block's resized cells and of its own codes, on the block's grid.
    """
    grid, counts = (len(own), own.shape[1]), count_window_cells(config)
    windows = {
        "own": own.reshape(-1, 1),
        "neighbours": _list_windows(own, WINDOW_CELLS, "edge"),
        "source": _list_windows(source, WINDOW_CELLS, "edge"),
        "so_far": so_far.reshape(-1, 1),
        "coarse": _list_windows(own, PASS_WINDOW_CELLS[0], "constant") * has_passes,
    }
    earlier_PZ, constants = np.zeros((own.size, 0), np.int32), [np.zeros((own.size, 0), np.float32)]
    if "position" in config.extra_inputs:
        constants.append(encode_centres(grid))
    if config.passes > 1:
        constants.append(describe_passes(grid, config.passes) * has_passes)
        is_earlier_PZ = constants[-1][:, : PASS_WINDOW_CELLS[1]] > 0
        earlier_PZ = _list_windows(codes, PASS_WINDOW_CELLS[1], "constant") * is_earlier_PZ
    windows_PZ = np.concatenate([windows[name] for name, count in counts.items() if count], axis=1)
    return windows_PZ, earlier_PZ, np.concatenate(constants, axis=1)


def _list_windows(numbers: Array, cells: int, mode: Literal["edge", "constant"]) -> Array:
    """Return the numbers [P, Z] in the square window of `cells` cells around each cell of a padded grid."""
    side = round(cells**0.5)
    padded = np.pad(numbers, side // 2, mode)
    return np.lib.stride_tricks.sliding_window_view(padded, (side, side)).reshape(-1, cells)


@lru_cache(maxsize=1024)
def _build_resize(
    before: int, after: int, mode: Literal["bicubic", "area"], padded: tuple[int, ...]
) -> Array:
    """Return the matrix [after, before] that resizes one axis as `interpolate` does, padded with 0."""
    matrix, outputs = np.zeros(padded, np.float32), np.arange(after)[:, None]
    if mode == "area":
        inputs = np.arange(before)
        is_inside = (inputs >= outputs * before // after) & (inputs < -(-(outputs + 1) * before // after))
        matrix[:after, :before] = is_inside / is_inside.sum(1, keepdims=True)
        return matrix
    centres = (outputs + 0.5) * before / after - 0.5
    taps = np.floor(centres).astype(int) + np.arange(-1, 3)
    gaps = np.abs(taps - centres)
    near, far = (
        ((_CUBIC + 2) * gaps - _CUBIC - 3) * gaps**2 + 1,
        _CUBIC * (((gaps - 5) * gaps + 8) * gaps - 4),
    )
    np.add.at(matrix, (outputs, taps.clip(0, before - 1)), np.where(gaps <= 1, near, far))
    return matrix
