"""This module warns about images that pass curation but are too small for a training resolution (level).

The warning comes as soon as the sizes are measured. Token extraction rejects such images as `too_small`, but
only after the tokenizer has been trained. Images that the model only reads, as in dialogues, can have any
size.
"""

from __future__ import annotations

import math
from collections.abc import Iterable, Iterator, Sequence

import numpy as np
import numpy.typing as npt
import pyarrow as pa

from nextscale.assets.checks import Check, Published, Verdict
from nextscale.assets.checks.advice import format_change, read_setting
from nextscale.infra.families import FAMILY_SPECS
from nextscale.infra.outputs.document import Family
from nextscale.jobs.recipe import Recipe
from nextscale.model.levels import Level

Sizes = npt.NDArray[np.float64]
"""An array of shape (N, 2) with the width and height in pixels of each image or scale schedule."""

MEASURED_BY: dict[str, tuple[Family, str]] = {
    key: (spec.name, setting) for spec in FAMILY_SPECS for key, setting in spec.min_side_settings.items()
}
"""A mapping from each stage that first measures image sizes to its family and minimum-size setting.

The keys are asset keys. The setting is given by its path in the recipe, and limits an image's side length.
"""


def describe_low_size_limits(keys: Iterable[str], recipe: Recipe) -> Iterator[str]:
    """Yield a warning for each stage whose minimum side length admits images too small for every level.

    This reads only the recipe, so it works for stages that have not run yet.
    """
    for key in (key for key in keys if key in MEASURED_BY):
        sides, setting = (
            {name: _side_needed(recipe.levels[name]) for name in _levels(key, recipe)},
            MEASURED_BY[key][1],
        )
        name = min(sides, key=sides.__getitem__, default=None)
        if name is not None and (least := read_setting(recipe, setting)) < sides[name]:
            what = f"{setting}: {least} admits images that level {name} may leave out as too_small"
            yield f"{what}, below {sides[name]} pixels. `nextscale run --select {key}` counts them"


def _levels(key: str, recipe: Recipe) -> list[str]:
    """Return the resolution levels at which the model learns to generate the images of the stage `key`."""
    levels = recipe.levels_of(MEASURED_BY[key][0])
    # Reasoning is written for the text-to-image images, so that family has no size check of its own.
    if key == "t2i/filtered" and recipe.curation.thinking and recipe.curation.thinking.share:
        levels += recipe.levels_of("thinking")
    return list(dict.fromkeys(levels))


def _side_needed(level: Level) -> int:
    """Return the shorter side, in pixels, that makes an image of any shape large enough for a level."""
    from nextscale.jobs.common.media.images import MAX_ENLARGEMENT

    return math.ceil(float(_sizes_of(level).min(axis=1).max()) / MAX_ENLARGEMENT)


def is_too_small(width: int, height: int, level: Level) -> bool:
    """Return whether token extraction will reject an image of this size for a level."""
    return bool(_count_too_small(np.array([[width, height]], np.float64), level))


def _count_too_small(images: Sizes, level: Level) -> int:
    """Count the images that token extraction will reject as too small for a level.

    Extraction resizes each image to the scale schedule with the nearest aspect ratio.
    """
    from nextscale.jobs.common.media.images import MAX_ENLARGEMENT

    schedules = _sizes_of(level)
    own, offered = (np.log(sizes[:, 0] / sizes[:, 1]) for sizes in (images, schedules))
    nearest = schedules[np.abs(offered - own[:, None]).argmin(axis=1)]
    return int(((nearest / images).max(axis=1) > MAX_ENLARGEMENT).sum())


def _sizes_of(level: Level) -> Sizes:
    return np.array([(schedule.width, schedule.height) for schedule in level.schedules()], np.float64)


def _target_image_sizes(rows: pa.Table) -> Sizes:
    """Return the width and height of each row's image. For an edit, this is the size of the result image."""
    sides: list[Sequence[int | list[int]]] = [rows[name].to_pylist() for name in ("width", "height")]
    return np.array(
        [[one[-1] if isinstance(one, list) else one for one in side] for side in sides], np.float64
    ).T


def _large_enough(output: Published) -> Verdict:
    if output.context is None:
        return Verdict(True, "no level is known")
    recipe, key = output.context.recipe, output.context.asset.key
    if not (levels := _levels(key, recipe)) or not output.manifest.counts.kept:
        return Verdict(True, "no stage trains on generating these images")
    images = _target_image_sizes(output.kept("width", "height"))
    counts = {name: number for name in levels if (number := _count_too_small(images, recipe.levels[name]))}
    if not counts:
        return Verdict(True, f"{len(images):,} records are large enough for level {', '.join(levels)}")
    name = min(counts, key=lambda one: recipe.levels[one].pixels)
    level, side = recipe.levels[name], _side_needed(recipe.levels[name])
    others = "".join(f", {number:,} at level {one}" for one, number in counts.items() if one != name)
    share = f"{counts[name]:,} of {len(images):,} records"
    what = f"training will leave out {share} as too_small at level {name}{others}"
    fixes = [f"Use images with a shorter side of {side} pixels or more"]
    smaller = (n for n in range((level.scales or 1) - 1, 0, -1) if level.schedule == "table14")
    if scales := next(
        (n for n in smaller if not _count_too_small(images, level.model_copy(update={"scales": n}))), None
    ):
        fixes.append(
            f"or train on all at a lower resolution with levels.{name}.scales={scales} (now {level.scales})"
        )
    # Suggest rejecting the images only if no other level can use them.
    if len(counts) == len(levels) and counts[name] < len(images):
        fixes.append(f"or reject them in curation with {format_change(recipe, MEASURED_BY[key][1], side)}")
    return Verdict(False, f"{what}. {', '.join(fixes)}", {f"too_small/{one}": n for one, n in counts.items()})


LARGE_ENOUGH = Check(
    "large_enough", "No kept image is too small for a level that trains on it.", _large_enough, blocks=False
)
