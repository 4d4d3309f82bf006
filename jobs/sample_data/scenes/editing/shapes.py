"""Generate edits that add, remove, replace, recolour, move or resize a shape or a group of shapes."""

from __future__ import annotations

import dataclasses
import itertools
import random
from collections.abc import Iterable, Mapping
from typing import Any

from nextscale.jobs.sample_data.scenes.captions import RELATION_WORDS, phrase
from nextscale.jobs.sample_data.scenes.editing.edit import (
    MARGIN,
    SceneEdit,
    claims,
    claims_of,
    clearly,
    has_room,
    looks,
    new_relations,
    say,
)
from nextscale.jobs.sample_data.scenes.editing.refer import (
    Target,
    group_targets,
    placed_targets,
    single_targets,
)
from nextscale.jobs.sample_data.scenes.truth import RELATIONS
from nextscale.jobs.sample_data.scenes.world import (
    CENTRES,
    COLORS,
    KINDS,
    MAX_SHAPES,
    SIZES,
    Scene,
    Shape,
    put,
)

_PLACES = (
    ("at the top left", "at the top", "at the top right"),
    ("on the left", "in the middle", "on the right"),
    ("at the bottom left", "at the bottom", "at the bottom right"),
)
_ONE_MORE, _SAME_COLOR = 0.25, 0.6
_GRID = [n / 10 for n in range(1, 10)]
"""The x and y coordinates to which shapes can be moved, as fractions of the image's side."""


def add(scene: Scene, rng: random.Random) -> SceneEdit | None:
    """Build an edit that adds a new shape or a copy of an existing one, or return None without room."""
    if len(scene.shapes) == MAX_SHAPES:
        return None
    if rng.random() < _ONE_MORE:
        like = rng.choice(scene.shapes)
        kind, color, size = like.kind, like.color, like.size
        what = f"another {color} {kind}"
    else:
        free = [(kind, color) for kind in KINDS for color in COLORS if not _has_shape(scene, kind, color)]
        kind, color = rng.choice(free)
        size = rng.choice(list(SIZES))
        what = phrase(kind, color=color, size=size)
    shape = Shape(kind, color, size, 0.5, 0.5, SIZES[size])
    places = [put(shape, x, y, MARGIN) for y, x in itertools.product(CENTRES, CENTRES)]
    scenes = [dataclasses.replace(scene, shapes=(*scene.shapes, place)) for place in places]
    possible = [after for after in scenes if has_room(after)]
    if not possible:
        return None
    after = rng.choice(possible)
    shape = after.shapes[-1]
    # The instruction gives the position either within the image or relative to an existing shape.
    sides = [
        f"{RELATION_WORDS[relation][-1]} {target.words}"
        for target in single_targets(scene, rng)
        for relation in RELATIONS
        if clearly(relation, shape, scene.shapes[min(target.members)])
    ]
    where = rng.choice([_PLACES[int(shape.y * 3)][int(shape.x * 3)], *sides[:1]])
    verb = rng.choice(("Add", "Add", "Put", "Draw", "Place"))
    wrong = _update_shapes(after, [len(scene.shapes)], color=rng.choice(_other_colors(scene, shape)))
    text = say(rng, f"{verb} {what} {where}")
    return SceneEdit("add", text, scene, after, claims_of("add", after), mistakes={"color": wrong})


def remove(scene: Scene, rng: random.Random) -> SceneEdit | None:
    """Build an edit that removes one shape, or a group of identical shapes."""
    target, other = _choose(scene, rng, placed=True)
    after = _remove_shapes(scene, target)
    text = say(
        rng,
        f"Remove {target.words}",
        f"Delete {target.words}",
        f"Erase {target.words}",
        f"Take {target.words} away",
        f"Get rid of {target.words}",
    )
    mistakes = {"shape": _remove_shapes(scene, other)} if other else {}
    return SceneEdit("remove", text, scene, after, claims_of("remove", after), mistakes=mistakes)


def replace(scene: Scene, rng: random.Random) -> SceneEdit | None:
    """Build an edit that replaces a shape, or a group of identical shapes, with another kind of shape.

    Return None if the scene already has every other kind in the chosen colour.
    """
    target, other = _choose(scene, rng, placed=True)
    shape = scene.shapes[min(target.members)]
    color = shape.color if rng.random() < _SAME_COLOR else rng.choice(list(COLORS))
    kinds = [kind for kind in KINDS if kind != shape.kind and not _has_shape(scene, kind, color)]
    if not kinds:
        return None
    kind = rng.choice(kinds)
    after = _update_shapes(scene, target.members, kind=kind, color=color)
    new = phrase(kind, len(target.members), color)
    text = say(
        rng,
        f"Replace {target.words} with {new}",
        f"Turn {target.words} into {new}",
        f"Change {target.words} to {new}",
        f"Swap {target.words} for {new}",
    )
    wrong = rng.choice(_other_colors(scene, shape))
    mistakes = (
        {"color": _update_shapes(scene, target.members, kind=kind, color=wrong)} if wrong != color else {}
    )
    if other:
        mistakes["shape"] = _update_shapes(scene, other.members, kind=kind, color=color)
    return SceneEdit("replace", text, scene, after, claims_of("replace", after), mistakes=mistakes)


def recolour(scene: Scene, rng: random.Random) -> SceneEdit | None:
    """Build an edit that changes the colour of one shape, or of a group of identical shapes."""
    target, other = _choose(scene, rng, placed=True)
    shape = scene.shapes[min(target.members)]
    color, wrong = rng.sample(_other_colors(scene, shape), 2)
    after = _update_shapes(scene, target.members, color=color)
    text = say(
        rng,
        f"Make {target.words} {color}",
        f"Paint {target.words} {color}",
        f"Change the color of {target.words} to {color}",
        f"Color {target.words} {color}",
    )
    mistakes = {"color": _update_shapes(scene, target.members, color=wrong)}
    if other and scene.shapes[min(other.members)].color != color:
        mistakes["shape"] = _update_shapes(scene, other.members, color=color)
    return SceneEdit("recolour", text, scene, after, claims_of("recolour", after), mistakes=mistakes)


def resize(scene: Scene, rng: random.Random) -> SceneEdit | None:
    """Build an edit that resizes a shape or a group of shapes, or return None if no other size fits."""
    target, other = _choose(scene, rng, placed=False)
    old = scene.shapes[min(target.members)].size
    after = {size: _resize_shapes(scene, target.members, size) for size in SIZES if size != old}
    sizes = [size for size, found in after.items() if has_room(found)]
    if not sizes:
        return None
    size = rng.choice(sizes)
    verb = "Enlarge" if SIZES[size] > SIZES[old] else "Shrink"
    text = say(
        rng,
        f"Make {target.words} {size}",
        f"Change the size of {target.words} to {size}",
        f"{verb} {target.words} so that {target.it_is} {size}",
    )
    mistakes = {}
    if other and scene.shapes[min(other.members)].size != size:
        mistakes["shape"] = _resize_shapes(scene, other.members, size)
    truth = claims_of("resize", after[size])
    return SceneEdit("resize", text, scene, after[size], truth, mistakes=mistakes)


def move(scene: Scene, rng: random.Random) -> SceneEdit | None:
    """Build an edit that moves a shape to another side of a second shape, or swaps the two.

    Return None if the scene allows no such move.
    """
    singles = single_targets(scene, rng)
    if len(singles) < 2:
        return None
    target, fixed = rng.sample(singles, 2)
    (number,), (reference,) = target.members, fixed.members
    shape, other = scene.shapes[number], scene.shapes[reference]
    places = dict.fromkeys(put(shape, x, y, MARGIN) for y, x in itertools.product(_GRID, _GRID))
    moved = [_replace_shapes(scene, {number: place}) for place in places]
    exchanged = put(shape, other.x, other.y, MARGIN), put(other, shape.x, shape.y, MARGIN)
    swapped = _replace_shapes(scene, {number: exchanged[0], reference: exchanged[1]})
    goals = [
        (relation, after)
        for after in filter(has_room, [*moved, swapped])
        for relation in new_relations(scene, after, number, reference)
    ]
    if not goals:
        return None
    relation, after = rng.choice(goals)
    seen = looks(after)
    truth = claims("move", seen, scene.background, (seen[number], relation, seen[reference]))
    if after.shapes[reference] != other:
        both = f"{target.words} and {fixed.words}"
        text = say(rng, f"Swap {both}", f"Exchange {both}", f"Let {both} change places")
    else:
        what = f"{target.words} {RELATION_WORDS[relation][-1]} {fixed.words}"
        text = say(rng, f"Move {what}", f"Put {what}", f"Place {what}")
    return SceneEdit("move", text, scene, after, truth)


def _choose(scene: Scene, rng: random.Random, placed: bool) -> tuple[Target, Target | None]:
    """Choose the shapes to edit, and another group that could be edited by mistake, if there is one."""
    groups = group_targets(scene, rng)
    target = rng.choice(groups + (placed_targets(scene, rng) if placed else []))
    others = [group for group in groups if not group.members & target.members]
    return target, rng.choice(others) if others else None


def _has_shape(scene: Scene, kind: str, color: str) -> bool:
    return any((s.kind, s.color) == (kind, color) for s in scene.shapes)


def _other_colors(scene: Scene, shape: Shape) -> list[str]:
    """Return the colours that a shape can be changed to, which no shape of its kind in the scene has."""
    return [color for color in COLORS if color != shape.color and not _has_shape(scene, shape.kind, color)]


def _replace_shapes(scene: Scene, new: Mapping[int, Shape]) -> Scene:
    """Return a copy of the scene in which the shapes at the given indices are replaced."""
    return dataclasses.replace(scene, shapes=tuple(new.get(n, s) for n, s in enumerate(scene.shapes)))


def _remove_shapes(scene: Scene, target: Target) -> Scene:
    shapes = tuple(s for n, s in enumerate(scene.shapes) if n not in target.members)
    return dataclasses.replace(scene, shapes=shapes)


def _update_shapes(scene: Scene, members: Iterable[int], **fields: Any) -> Scene:
    """Return a copy of the scene in which the shapes at the indices `members` have new field values."""
    return _replace_shapes(scene, {n: dataclasses.replace(scene.shapes[n], **fields) for n in members})


def _resize_shapes(scene: Scene, members: Iterable[int], size: str) -> Scene:
    """Return a copy of the scene with the shapes `members` resized, and moved only to clear the edge."""
    new = {n: dataclasses.replace(scene.shapes[n], size=size, side=SIZES[size]) for n in members}
    return _replace_shapes(scene, {n: put(shape, shape.x, shape.y, MARGIN) for n, shape in new.items()})
