"""Generate dialogues about scenes: which shapes there are, where they are, and what an edit would change.

They teach a model to read its input image. An edited image gives that signal only through a few noisy codes,
whereas every word of these answers depends on the image.
"""

from __future__ import annotations

import random
from collections.abc import Iterable
from typing import Any

from nextscale.jobs.ingest.sources.settings import EditTask
from nextscale.jobs.sample_data.scenes.captions import listed, phrase
from nextscale.jobs.sample_data.scenes.draw import draw, png_bytes
from nextscale.jobs.sample_data.scenes.editing.refer import single_targets
from nextscale.jobs.sample_data.scenes.edits import _crowded_scenes, draw_edit
from nextscale.jobs.sample_data.scenes.truth import groups_of
from nextscale.jobs.sample_data.scenes.world import Scene, Shape, is_held_out, place_name, random_for

_TASKS: tuple[EditTask, ...] = ("add", "recolour", "move", "remove")
_DESCRIBED_SHARE = 0.3


def dialogue(seed: int, index: int, size: int, listing: bool) -> dict[str, Any]:
    """Generate dialogue `index` for a seed, as the record of a source plug-in: a name, an image and turns.

    The dialogue never shows a held-out combination of kind, colour and position.
    """
    rng = random_for("dialogue", seed, index)
    is_described = rng.random() < _DESCRIBED_SHARE
    ask = _listing if listing else _questions
    for scene in (one for one in _crowded_scenes(rng) if not _any_held_out(one)):
        if turns := ["<image>", _description(scene)] if is_described else ask(scene, rng):
            break
    return {"name": f"{seed}/{index:09d}", "images": [png_bytes(draw(scene, size))], "turns": turns}


def _any_held_out(scene: Scene) -> bool:
    return any(is_held_out(shape.kind, shape.color, shape.x, shape.y) for shape in scene.shapes)


def _description(scene: Scene) -> str:
    groups = groups_of(Scene(tuple(_in_reading_order(scene.shapes)), scene.background))
    phrases = [phrase(shape.kind, count, shape.color, shape.size) for shape, count in groups]
    return f"{listed(phrases)} on a {scene.background} background"


def _questions(scene: Scene, rng: random.Random) -> list[str]:
    """Return dialogue turns that ask what a random edit would change, and then where each shape is.

    The list is empty if the edit is impossible in this scene, or would show a held-out combination.
    """
    edit = draw_edit(scene, rng.choice(_TASKS), rng)
    if edit is None or _any_held_out(edit.after):
        return []
    before, after = set(scene.shapes), set(edit.after.shapes)
    turns = [
        f"{edit.instruction} What changes?",
        f"{_list_with_positions(before - after)} to {_list_with_positions(after - before)}",
    ]
    targets = single_targets(scene, rng)
    for target in rng.sample(targets, len(targets)):
        shape = scene.shapes[min(target.members)]
        turns += [f"Where is {target.words}?", place_name(shape.x, shape.y)]
    return turns


def _listing(scene: Scene, rng: random.Random) -> list[str]:
    """Return the two turns of a dialogue that asks where each shape is, and lists the shapes' positions.

    Only shapes with a unique kind and colour are listed, in random order. Without any, the result is empty.
    Each position directly follows its shape's name, so the model must locate the shape from the name, as it
    must for an edit instruction.
    """
    targets = single_targets(scene, rng)
    shapes = ((one.words, scene.shapes[min(one.members)]) for one in rng.sample(targets, len(targets)))
    answer = ", ".join(f"{words} {place_name(shape.x, shape.y)}" for words, shape in shapes)
    return ["Where is each shape?", answer] if answer else []


def _list_with_positions(shapes: Iterable[Shape]) -> str:
    """List shapes with their positions, as in `top left: red star, bottom: blue cross`."""
    named = (f"{place_name(one.x, one.y)}: {one.color} {one.kind}" for one in _in_reading_order(shapes))
    return ", ".join(named) or "nothing"


def _in_reading_order(shapes: Iterable[Shape]) -> list[Shape]:
    return sorted(shapes, key=lambda shape: (int(shape.y * 3), shape.x, shape.y))
