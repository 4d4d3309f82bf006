"""An edit of a scene, and how to build its claims and its instruction."""

from __future__ import annotations

import itertools
from collections import Counter
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field

from PIL import Image

from nextscale.jobs.curate.edit.operations.wording import say as say
from nextscale.jobs.scenes.draw import draw
from nextscale.jobs.scenes.truth import RELATIONS, Clause, Relation, Truth, offsets
from nextscale.jobs.scenes.world import Scene, Shape, too_close
from nextscale.jobs.sources.settings import EditTask

Painter = Callable[[Scene, int], Image.Image]
Look = tuple[str | None, str | None, str | None]
"""Kind, colour and size of a shape; None claims nothing."""

MARGIN = 0.025
"""Least distance of a shape from the edge after an edit, as a share of the picture's side."""
_GAP = 0.04
_CLEARLY = 0.2


@dataclass(frozen=True)
class SceneEdit:
    """One edit of a scene."""

    task: EditTask
    instruction: str
    before: Scene
    after: Scene
    truth: Truth
    """Claims that hold for the picture after the edit, but not for the one before."""
    paint: Painter = draw
    """How to draw the edited scene, at a size in pixels."""
    mistakes: Mapping[str, Scene] = field(default_factory=dict)
    """Results of careless editing: the wrong `shape` was edited, or the wrong `color` was used."""

    def picture_before(self, size: int) -> Image.Image:
        """The scene before the edit, size x size pixels."""
        return draw(self.before, size)

    def picture_after(self, size: int) -> Image.Image:
        """What the instruction asks for, size x size pixels."""
        return self.paint(self.after, size)


def looks(scene: Scene) -> list[Look]:
    """Everything that is claimed about each shape."""
    return [(shape.kind, shape.color, shape.size) for shape in scene.shapes]


def claims(
    task: EditTask,
    shapes: Iterable[Look],
    background: str,
    relation: tuple[Look, Relation, Look] | None = None,
    exclude: Iterable[Clause] = (),
) -> Truth:
    """Claim these shapes and no others on this background, and optionally a relation between two of them.

    `exclude` lists what else the picture must not show.
    """
    counts = Counter(shapes)
    clauses = {
        look: Clause(kind=look[0], color=look[1], size=look[2], count=count) for look, count in counts.items()
    }
    if relation is not None:
        first, words, second = relation
        position = (words, list(clauses).index(second))
        clauses[first] = clauses[first].model_copy(update={"position": position})
    excluded = (Clause(count=counts.total() + 1), *exclude)
    return Truth(tag=task, include=tuple(clauses.values()), exclude=excluded, background=background)


def claims_of(task: EditTask, scene: Scene) -> Truth:
    """The claims about a scene drawn as it is."""
    return claims(task, looks(scene), scene.background)


def has_room(scene: Scene) -> bool:
    """Whether every shape is fully visible and no two are too close to each other."""
    # The same formula for opposite edges: how far the centre is from the middle.
    reach = (max(abs(s.x - 0.5), abs(s.y - 0.5)) + s.side / 2 for s in scene.shapes)
    inside = all(distance <= 0.5 - MARGIN for distance in reach)
    return inside and not any(too_close(a, b, _GAP) for a, b in itertools.combinations(scene.shapes, 2))


def clearly(relation: Relation, first: Shape, second: Shape) -> bool:
    """Whether two shapes clearly have this relation: nobody would call it another."""
    along, across = offsets(relation, first.x - second.x, first.y - second.y)
    return along >= _CLEARLY and abs(across) < 0.8 * along


def new_relations(before: Scene, after: Scene, first: int, second: int) -> list[Relation]:
    """The relations that two shapes clearly have after an edit, and clearly did not have before."""
    a, b = before.shapes[first], before.shapes[second]
    missing = [relation for relation in RELATIONS if offsets(relation, a.x - b.x, a.y - b.y)[0] <= 0.02]
    return [relation for relation in missing if clearly(relation, after.shapes[first], after.shapes[second])]
