"""Define an edit of a scene, and the helpers that build its checkable claims and test its geometry."""

from __future__ import annotations

import itertools
from collections import Counter
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field

from PIL import Image

from nextscale.jobs.curate.edit.operations.wording import say as say
from nextscale.jobs.ingest.sources.settings import EditTask
from nextscale.jobs.sample_data.scenes.draw import draw
from nextscale.jobs.sample_data.scenes.truth import RELATIONS, Clause, Relation, Truth, offsets
from nextscale.jobs.sample_data.scenes.world import Scene, Shape, too_close

Painter = Callable[[Scene, int], Image.Image]
Look = tuple[str | None, str | None, str | None]
"""A shape's (kind, colour, size), in which None leaves that attribute unchecked."""

MARGIN = 0.025
"""The minimum distance of a shape from the image's edge after an edit, as a fraction of the image's side."""
_GAP = 0.04
_CLEARLY = 0.2


@dataclass(frozen=True)
class SceneEdit:
    """One edit of a synthetic scene: its instruction, the scenes before and after, and its claims."""

    task: EditTask
    instruction: str
    before: Scene
    after: Scene
    truth: Truth
    """The claims that hold for the image after the edit, but not for the image before it."""
    paint: Painter = draw
    """The function that renders the edited scene at a given size in pixels."""
    mistakes: Mapping[str, Scene] = field(default_factory=dict)
    """Deliberately wrong results of this edit, keyed by the kind of mistake.

    The key "shape" means that the wrong shape was edited, and "color" that the wrong colour was used.
    """

    def picture_before(self, size: int) -> Image.Image:
        """Render the scene before the edit, at `size` pixels per side."""
        return draw(self.before, size)

    def picture_after(self, size: int) -> Image.Image:
        """Render the correct result of the edit, at `size` pixels per side."""
        return self.paint(self.after, size)


def looks(scene: Scene) -> list[Look]:
    """Return the (kind, colour, size) of each shape in a scene."""
    return [(shape.kind, shape.color, shape.size) for shape in scene.shapes]


def claims(
    task: EditTask,
    shapes: Iterable[Look],
    background: str,
    relation: tuple[Look, Relation, Look] | None = None,
    exclude: Iterable[Clause] = (),
) -> Truth:
    """Build a `Truth` which claims that an image shows exactly these shapes on this background.

    `relation` also claims a spatial relation between two of the shapes. `exclude` lists further shapes that
    the image must not show.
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
    """Build a `Truth` which claims that an image shows exactly this scene's shapes and background."""
    return claims(task, looks(scene), scene.background)


def has_room(scene: Scene) -> bool:
    """Return whether all shapes of a scene are far enough from the image's edge and from each other."""
    # Using the centre's distance from the middle covers opposite edges with one formula.
    reach = (max(abs(s.x - 0.5), abs(s.y - 0.5)) + s.side / 2 for s in scene.shapes)
    inside = all(distance <= 0.5 - MARGIN for distance in reach)
    return inside and not any(too_close(a, b, _GAP) for a, b in itertools.combinations(scene.shapes, 2))


def clearly(relation: Relation, first: Shape, second: Shape) -> bool:
    """Return whether the first shape has this spatial relation to the second by an unambiguous margin."""
    along, across = offsets(relation, first.x - second.x, first.y - second.y)
    return along >= _CLEARLY and abs(across) < 0.8 * along


def new_relations(before: Scene, after: Scene, first: int, second: int) -> list[Relation]:
    """Return the spatial relations that two shapes clearly have after an edit, but lacked before it."""
    a, b = before.shapes[first], before.shapes[second]
    missing = [relation for relation in RELATIONS if offsets(relation, a.x - b.x, a.y - b.y)[0] <= 0.02]
    return [relation for relation in missing if clearly(relation, after.shapes[first], after.shapes[second])]
