"""Find unambiguous descriptions of a scene's shapes, for use in edit instructions."""

from __future__ import annotations

import itertools
import random
from dataclasses import dataclass

from nextscale.jobs.sample_data.scenes.captions import phrase
from nextscale.jobs.sample_data.scenes.world import Scene

_EXTREMES = {"leftmost": (-1, 0), "rightmost": (1, 0), "highest": (0, -1), "lowest": (0, 1)}
"""The (x, y) direction for each word that picks a shape by position, such as `leftmost`. y points down."""
_CLEARLY = 0.1
"""The distance by which a shape must lie beyond identical shapes to be called, for example, `leftmost`.

It is a fraction of the image's side.
"""
_ALL = {1: "the", 2: "both", 3: "all three", 4: "all four"}
_KIND_SHARE = 0.85
"""The probability that an instruction says, for example, `the red star` rather than `the red shape`.

It applies if both phrases are unambiguous.
"""


@dataclass(frozen=True)
class Target:
    """The shapes that an edit instruction refers to, with the phrase that names them."""

    members: frozenset[int]
    """The indices of the shapes in the scene."""
    words: str
    """The phrase that names the shapes, such as `the red star`, `both circles` or `the leftmost small cross`.
    """

    @property
    def it_is(self) -> str:
        """The words "it is" for a single shape, or "they are" for several."""
        return "it is" if len(self.members) == 1 else "they are"


def group_targets(scene: Scene, rng: random.Random) -> list[Target]:
    """Group a scene's shapes by kind and colour, and return each group with a phrase that refers to it."""
    looks = dict.fromkeys((shape.kind, shape.color) for shape in scene.shapes)
    groups = [frozenset(n for n, s in enumerate(scene.shapes) if (s.kind, s.color) == look) for look in looks]
    return [Target(members, _name(scene, members, rng)) for members in groups]


def single_targets(scene: Scene, rng: random.Random) -> list[Target]:
    """Return each shape whose kind and colour are unique in the scene, with a phrase that refers to it."""
    return [target for target in group_targets(scene, rng) if len(target.members) == 1]


def placed_targets(scene: Scene, rng: random.Random) -> list[Target]:
    """Return targets that pick one of several identical shapes by position, like `the lowest red star`."""
    found = []
    for group in group_targets(scene, rng):
        if len(group.members) == 1:
            continue
        shape = scene.shapes[min(group.members)]
        for word, (towards_x, towards_y) in _EXTREMES.items():
            along = {n: towards_x * scene.shapes[n].x + towards_y * scene.shapes[n].y for n in group.members}
            second, first = sorted(group.members, key=along.__getitem__)[-2:]
            if along[first] - along[second] > _CLEARLY:
                found.append(Target(frozenset((first,)), f"the {word} {shape.color} {shape.kind}"))
    return found


def _name(scene: Scene, members: frozenset[int], rng: random.Random) -> str:
    """Return a random phrase that matches only these shapes, using some of their size, colour and kind."""
    shape = scene.shapes[min(members)]
    names = []
    for size, color, kind in itertools.product((shape.size, ""), (shape.color, ""), (shape.kind, "")):
        fitting = {
            n
            for n, other in enumerate(scene.shapes)
            if size in ("", other.size) and color in ("", other.color) and kind in ("", other.kind)
        }
        if fitting == members:
            _, _, bare = phrase(kind or "shape", len(members), color, size).partition(" ")
            names.append(f"{_ALL[len(members)]} {bare}")
    by_kind = [name for name in names if not name.endswith(("shape", "shapes"))]
    return rng.choice(by_kind if rng.random() < _KIND_SHARE else names)
