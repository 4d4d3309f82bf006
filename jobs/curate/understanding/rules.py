"""The filter rules that a dialogue must pass to be kept."""

from __future__ import annotations

import math

import pyarrow as pa

from nextscale.jobs.curate.rules import Rule


def shortest_side(dialogues: pa.Table) -> list[float]:
    """Return the shortest side of any image in each dialogue, in pixels, or infinity without images."""
    return [
        min((min(picture["width"], picture["height"]) for picture in pictures or ()), default=math.inf)
        for pictures in dialogues["pictures"].to_pylist()
    ]


RULES = (
    Rule("small", "min_side", shortest_side, "pixels of the shortest side of any image"),
    Rule("long", "max_characters", "characters", "characters in all turns together"),
)
"""The dialogue filter rules, in the order in which they are applied. The first broken rule is the reason."""
