"""The filter rules that the images and the instruction of an edit must pass to be kept."""

from __future__ import annotations

import pyarrow as pa

from nextscale.infra.words import letters, normalise
from nextscale.jobs.curate.edit.changes import COLUMNS, measure_change
from nextscale.jobs.curate.rules import Rule

_SIZES = ("width", "height", "compared")


def instruction_letters(edits: pa.Table) -> list[int]:
    """Count the letters in each edit's instruction, in the same way as for captions."""
    return [letters(normalise(text)) for text in edits["instruction"].to_pylist()]


def instruction_length(edits: pa.Table) -> list[int]:
    """Return the length of each edit's instruction, in characters."""
    return [len(text) for text in edits["instruction"].to_pylist()]


def shortest_side(edits: pa.Table) -> list[int]:
    """Return, for each edit, the shortest side of any of its images, in pixels."""
    return [min(*row["width"], *row["height"]) for row in edits.select(_SIZES).to_pylist()]


def aspect_difference(edits: pa.Table) -> list[float]:
    """Return, for each edit, the relative difference between the aspect ratios before and after."""
    return [
        _difference(width * new_height, new_width * height)
        for (width, height), (new_width, new_height) in _before_and_after(edits)
    ]


def size_difference(edits: pa.Table) -> list[float]:
    """Return, for each edit, the larger of the relative changes in width and in height."""
    return [
        max(_difference(width, new_width), _difference(height, new_height))
        for (width, height), (new_width, new_height) in _before_and_after(edits)
    ]


def changed_fraction(edits: pa.Table) -> list[float]:
    """Return, for each edit, the fraction of pixels that changed, as `measure_change` counts them."""
    columns = [name for name in COLUMNS if name in edits.column_names]
    return [measure_change(row) for row in edits.select(columns).to_pylist()]


RULES = (
    Rule("no_instruction", "min_characters", instruction_letters, "letters of the instruction"),
    Rule("instruction_long", "max_characters", instruction_length, "characters of the instruction"),
    Rule("small", "min_side", shortest_side, "pixels of the shortest side of any image"),
    Rule("size_mismatch", "max_aspect_difference", aspect_difference, "difference of the aspect ratios"),
    Rule("size_mismatch", "max_size_difference", size_difference, "difference of the sides"),
    Rule("unchanged", "min_changed", changed_fraction, "share of the pixels that changed visibly"),
)
"""The edit filter rules, in the order in which they are applied. The first broken rule is the reason."""


def _before_and_after(edits: pa.Table) -> list[tuple[tuple[int, int], tuple[int, int]]]:
    """Return, for each edit, the (width, height) of the edited input image and of the result."""
    return [
        (
            (row["width"][row["compared"]], row["height"][row["compared"]]),
            (row["width"][-1], row["height"][-1]),
        )
        for row in edits.select(_SIZES).to_pylist()
    ]


def _difference(one: int, other: int) -> float:
    """Return the fraction by which the larger of two numbers exceeds the smaller."""
    return max(one, other) / min(one, other) - 1
