"""Define scale schedules: the grids, coarse to fine, on which an image is quantised and predicted.

The paper's Table 14 has 41 rows of 18 grids. All entries follow one rule, so the code stores only the 41
final grids and the rule: `grid_k = round_half_even(final * n_k / 64)`, with the first grid always 1x1.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import dataclass, field
from fractions import Fraction
from functools import cache
from itertools import pairwise
from typing import Literal

Grid = tuple[int, int]

TABLE_14_STEPS = (1, 2, 3, 4, 5, 6, 7, 8, 10, 12, 14, 16, 20, 24, 28, 32, 48, 64)
"""The side, in tokens, of a square image's grid at each of the 18 scales of the paper's Table 14.

For any aspect ratio, the grid of scale k is the finest grid times the k-th of these sides (n_k) over 64.
"""

_STEPS = (*TABLE_14_STEPS, 128)
"""The steps with one beyond the paper's, which gives 1,024 pixels to a tokenizer with cells of 8 pixels."""

TABLE_14_FINAL_GRIDS: tuple[Grid, ...] = (
    (32, 128), (32, 124), (32, 120), (32, 116), (36, 112), (36, 104), (36, 108), (40, 100), (40, 96),
    (44, 92), (44, 88), (44, 84), (48, 84), (48, 80), (52, 76), (52, 72), (56, 72), (56, 68),
    (60, 68), (60, 64), (64, 64), (64, 60), (68, 60), (68, 56), (72, 56), (72, 52), (76, 52),
    (80, 48), (84, 48), (84, 44), (88, 44), (92, 44), (96, 40), (100, 40), (104, 36), (108, 36),
    (112, 36), (116, 32), (120, 32), (124, 32), (128, 32),
)  # fmt: skip
"""The (rows, columns) of the finest grid, at scale 18, for each row of Table 14, in table order."""


@dataclass(frozen=True)
class ScaleSchedule:
    """The grid sizes (rows, columns) of all scales of an image, from coarse to fine.

    A cell of the last grid covers `cell` x `cell` pixels. `margin` is the number of pixels per side beyond
    the last whole cell: SigLIP's 384 = 27 x 14 + 6. With `pad`, an image of another shape on a plain
    background is padded to this shape instead of cropped.

    Raises:
        ValueError: there are no grids, the first is not 1x1, or a side shrinks from one grid to the next.
    """

    name: str
    grids: tuple[Grid, ...]
    cell: int = 16
    margin: int = 0
    pad: bool = field(default=False, compare=False)

    def __post_init__(self) -> None:
        if not self.grids or self.grids[0] != (1, 1) or not 0 <= self.margin < self.cell:
            raise ValueError(
                f"schedule {self.name!r}: the first grid must be 1x1 and the margin smaller than a cell"
            )
        for (height, width), (next_height, next_width) in pairwise(self.grids):
            if next_height < height or next_width < width:
                raise ValueError(
                    f"schedule {self.name!r}: grids must grow from coarse to fine, got {self.grids}"
                )

    @property
    def lengths(self) -> tuple[int, ...]:
        """The number of tokens at each scale."""
        return tuple(height * width for height, width in self.grids)

    @property
    def starts(self) -> tuple[int, ...]:
        """The index of the first token of each scale in the image's token sequence."""
        return tuple(sum(self.lengths[:scale]) for scale in range(len(self.grids)))

    @property
    def tokens(self) -> int:
        """The number of tokens of an image, over all scales."""
        return sum(self.lengths)

    @property
    def height(self) -> int:
        """The height of the image in pixels."""
        return self.grids[-1][0] * self.cell + self.margin

    @property
    def width(self) -> int:
        """The width of the image in pixels."""
        return self.grids[-1][1] * self.cell + self.margin


def _grid(final: Grid, step: int) -> Grid:
    """Compute one entry of Table 14: the `final` grid scaled by `step` / 64, rounding halves to even."""
    if step == 1:
        return (1, 1)
    last = TABLE_14_STEPS[-1]
    return (round(Fraction(final[0] * step, last)), round(Fraction(final[1] * step, last)))


@cache
def table14(scales: int, cell: int = 16) -> tuple[ScaleSchedule, ...]:
    """Return the schedules of the paper's Table 14, one per aspect ratio, cut to their first `scales` scales.

    With cells of 16 pixels, 12 scales give the 256 level, 16 give 512, and 18 give 1024. A 19th scale doubles
    the table's last grid. Schedules are named after their last grid. From 12 scales on there are 41
    schedules. With fewer scales, several rows may end in the same grid, and only the first is kept, so that
    names stay unique.
    """
    if not 1 <= scales <= len(_STEPS):
        raise ValueError(f"Table 14 can be cut to 1 to {len(_STEPS)} scales, not {scales}")
    by_last: dict[Grid, ScaleSchedule] = {}
    for final in TABLE_14_FINAL_GRIDS:
        grids = tuple(_grid(final, step) for step in _STEPS[:scales])
        height, width = grids[-1]
        name = f"table14-{scales}/{height}x{width}"
        by_last.setdefault(grids[-1], ScaleSchedule(name, grids, cell))
    return tuple(by_last.values())


def square(sides: Sequence[int], cell: int, margin: int = 0) -> ScaleSchedule:
    """Build a schedule of square grids with the given sides, coarse to fine, such as 1, 2, 3, 4, 6, 8."""
    if not sides:
        raise ValueError("a schedule needs at least one grid side")
    grids = tuple((side, side) for side in sides)
    return ScaleSchedule(f"square-{cell}/{sides[-1]}x{sides[-1]}", grids, cell, margin)


def tokenflow(pixels: Literal[224, 256, 384]) -> ScaleSchedule:
    """Return TokenFlow's schedule for an image size: 224 or 256 (CLIP ViT-B/16), or 384 (SigLIP)."""
    if pixels == 384:
        return square((1, 2, 3, 4, 5, 6, 7, 8, 9, 10, 12, 14, 17, 22, 27), cell=14, margin=6)
    return square((1, 2, 4, 6, 8, 10, 12, 14, 16)[: pixels // 16 // 2 + 1], cell=16)


def var(pixels: Literal[256, 512, 1024]) -> ScaleSchedule:
    """Return the schedule of VAR's tokenizer (trained at 256 pixels) or of Switti's (512 and 1024)."""
    sides = {
        256: (1, 2, 3, 4, 5, 6, 8, 10, 13, 16),
        512: (1, 2, 3, 4, 6, 9, 13, 18, 24, 32),
        1024: (1, 2, 3, 4, 5, 7, 9, 12, 16, 21, 27, 36, 48, 64),
    }
    return square(sides[pixels], cell=16)


def level_schedules(
    schedule: Literal["table14"] | Sequence[int], scales: int | None, cell: int, margin: int = 0
) -> tuple[ScaleSchedule, ...]:
    """Return the scale schedules (grid sizes from coarse to fine) that a recipe's level trains on.

    `table14` gives one schedule per aspect ratio from the paper's Table 14, cut to the first `scales` scales.
    A list of sides gives a single schedule of square grids.
    """
    if isinstance(schedule, str):
        if schedule != "table14" or scales is None:
            raise ValueError(
                f"a level needs table14 and its scales, or a list of sides; got {schedule!r}, {scales}"
            )
        return table14(scales, cell)
    return (square(schedule, cell, margin),)


def nearest(schedules: Sequence[ScaleSchedule], width: int, height: int) -> ScaleSchedule:
    """Return the schedule whose aspect ratio is closest to `width` / `height`, on a logarithmic scale.

    The ratio is computed from the schedule's last grid. The ratios and resolutions printed in the paper are
    nominal, and five of them disagree with their grids.
    """
    if not schedules or width < 1 or height < 1:
        raise ValueError(f"none of {len(schedules)} schedules fits an image of {width}x{height}")
    wanted = math.log(width / height)
    return min(schedules, key=lambda schedule: abs(math.log(schedule.width / schedule.height) - wanted))
