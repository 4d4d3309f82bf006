"""Limits that a dialogue must meet to be kept."""

from __future__ import annotations

import math

import pyarrow as pa

from nextscale.jobs.curate.rules import Rule


def shortest_side(dialogues: pa.Table) -> list[float]:
    """The shortest side of any picture, in pixels; infinite if there is no picture."""
    return [
        min((min(picture["width"], picture["height"]) for picture in pictures or ()), default=math.inf)
        for pictures in dialogues["pictures"].to_pylist()
    ]


RULES = (
    Rule("small", "min_side", shortest_side, "pixels of the shortest side of any image"),
    Rule("long", "max_characters", "characters", "characters in all turns together"),
)
"""In the order in which they are tried; a rejected dialogue has one reason."""
