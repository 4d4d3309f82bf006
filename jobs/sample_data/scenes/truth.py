"""Describe an image's ground truth as clauses that can be checked one by one (GenEval, arXiv 2310.11513).

    {"tag": "position", "include": [{"class": "star", "count": 1, "color": "green"},
     {"class": "circle", "count": 1, "color": "red", "position": ["left of", 0]}],
     "exclude": [{"count": 3}], "background": "white"}

A clause in `include` requires at least `count` matching shapes, and a clause in `exclude` requires fewer than
`count`. An omitted field matches anything, so the exclusion above means that there is no third shape of any
kind.
"""

from __future__ import annotations

import math
from collections import Counter
from typing import Any, Literal

from pydantic import BaseModel, ConfigDict, Field

from nextscale.jobs.sample_data.scenes.world import Scene, Shape

Relation = Literal["left of", "right of", "above", "below"]

RELATIONS: dict[Relation, tuple[int, int]] = {
    "left of": (-1, 0),
    "right of": (1, 0),
    "above": (0, -1),
    "below": (0, 1),
}
"""The direction from the second shape to the first for each relation, with x to the right and y downwards."""

_MIN_OFFSET = 0.1


class Clause(BaseModel):
    """A description and count of shapes to look for in an image. An omitted field matches anything."""

    model_config = ConfigDict(frozen=True, extra="forbid", populate_by_name=True)

    kind: str | None = Field(default=None, validation_alias="class", serialization_alias="class")
    count: int = Field(default=1, ge=1)
    color: str | None = None
    size: str | None = None
    place: str | None = None
    """The shapes' position in the image, such as `top left`, `bottom` or `center`."""
    position: tuple[Relation, int] | None = None
    """The shapes' relation to other shapes, as (relation, index of the other clause in `Truth.include`)."""


class Truth(BaseModel):
    """The ground truth of one image: the shapes that it must and must not show, and its background."""

    model_config = ConfigDict(frozen=True, extra="forbid")

    tag: str
    include: tuple[Clause, ...]
    exclude: tuple[Clause, ...] = ()
    background: str | None = None

    def to_dict(self) -> dict[str, Any]:
        """Return the truth as a JSON-compatible dict, which `Truth.model_validate` reads back."""
        return self.model_dump(mode="json", by_alias=True, exclude_none=True)

    def to_json(self) -> str:
        """Return the truth as one line of JSON, which `Truth.model_validate_json` reads back."""
        return self.model_dump_json(by_alias=True, exclude_none=True)


def offsets(relation: Relation, dx: float, dy: float) -> tuple[float, float]:
    """Split the offset (dx, dy) into its components along a relation's direction and across it."""
    towards_x, towards_y = RELATIONS[relation]
    return dx * towards_x + dy * towards_y, dx * towards_y - dy * towards_x


def holds(relation: Relation, dx: float, dy: float) -> bool:
    """Return whether the offset between two shapes' centres clearly satisfies a spatial relation.

    The offset is in fractions of the image's side. As in GenEval, it must be too large to be an accident, and
    lie within 60 degrees of the relation's direction.
    """
    along, _ = offsets(relation, dx, dy)
    return along > _MIN_OFFSET and along > 0.5 * math.hypot(dx, dy)


def relation_between(first: Shape, second: Shape) -> Relation:
    """Return the relation that best describes where the first shape lies relative to the second."""
    dx, dy = first.x - second.x, first.y - second.y
    return max(RELATIONS, key=lambda relation: offsets(relation, dx, dy)[0])


def groups_of(scene: Scene) -> list[tuple[Shape, int]]:
    """Group a scene's shapes by kind and colour, and return each group's first shape and count, in order."""
    counts = Counter((s.kind, s.color) for s in scene.shapes)
    first = {(s.kind, s.color): s for s in reversed(scene.shapes)}
    return [(first[looks], count) for looks, count in counts.items()]


def truth_of(scene: Scene) -> Truth:
    """Build a scene's ground truth: its shapes' kinds, colours, sizes and counts, and its background.

    A scene of exactly two different shapes also gets their spatial relation.
    """
    groups = groups_of(scene)
    include = [Clause(kind=s.kind, color=s.color, size=s.size, count=count) for s, count in groups]
    if len(scene.shapes) == 1:
        tag = "single_object"
    elif len(groups) == 1:
        tag = "counting"
    elif len(scene.shapes) == 2:
        tag = "position"
        relation = relation_between(scene.shapes[1], scene.shapes[0])
        include[1] = include[1].model_copy(update={"position": (relation, 0)})
    else:
        tag = "color_attr"
    excluded = Clause(count=len(scene.shapes) + 1)
    return Truth(tag=tag, include=tuple(include), exclude=(excluded,), background=scene.background)
