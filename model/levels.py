"""Define resolution levels, as recipes and exports state them."""

from __future__ import annotations

from dataclasses import replace
from typing import Literal, Self

from pydantic import Field, model_validator

from nextscale.infra.config.section import Section
from nextscale.model.scales import ScaleSchedule, level_schedules


class Level(Section):
    """A resolution level: the scale schedules that its images are bucketed into."""

    schedule: Literal["table14"] | list[int]
    """The scale schedules: `table14` for the paper's 41 aspect ratios, or a list of square grid sides.

    A list runs from the coarsest grid to the finest.
    """
    scales: int | None = Field(default=None, ge=1, le=19)
    """The number of scales for `table14`: 12 for 256 pixels, 16 for 512, and 18 for 1024.

    With cells of 8 pixels, these sizes need 16, 18 and 19 scales. The 19th needs `model.max_scales: 19`.
    """
    cell: int = Field(default=16, ge=1)
    """The side in pixels of a grid cell at the finest scale: the tokenizer's stride (downsampling factor)."""
    margin: int = Field(default=0, ge=0)
    """The number of pixels per side beyond the last whole cell.

    For example, SigLIP's 384 pixels are 27 cells of 14, plus 6.
    """
    pad: bool = False
    """Whether to pad images with a plain background to the schedule's shape, instead of cropping them.

    Other images, such as photos, are still cropped, because a model would learn to generate the bars.
    """

    @model_validator(mode="after")
    def _check(self) -> Self:
        if self.schedule == "table14" and self.scales is None:
            raise ValueError("a table14 level needs scales: 12, 16 or 18")
        if isinstance(self.schedule, list) and (not self.schedule or self.schedule[0] != 1):
            raise ValueError("a list of grid sides must start with 1")
        return self

    def schedules(self) -> tuple[ScaleSchedule, ...]:
        """Return the level's scale schedules, one per aspect ratio."""
        schedules = level_schedules(self.schedule, self.scales, self.cell, self.margin)
        return tuple(replace(one, pad=True) for one in schedules) if self.pad else schedules

    @property
    def pixels(self) -> int:
        """The number of pixels in the level's largest images."""
        return max(schedule.width * schedule.height for schedule in self.schedules())


class FrameLevel(Level):
    """A resolution level: the multi-scale schedules (aspect ratio buckets) that images are fitted to."""

    max_frames: int = Field(default=5, ge=2)
    """The maximum number of images in an interleaved document, such as a clip's frames: 5 at 512 pixels
    and 3 at 1024 in the paper (5.4).

    Only extraction applies it, so changing it does not retrain the tokenizer.
    """
