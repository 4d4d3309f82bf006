"""Generate the scenes of sources with `generator: 1`.

Existing outputs and `forget` lists refer to these records, so neither their bytes nor the order of random
calls may ever change. Rendering, albums, texts and the edits themselves are shared with the current
generator.
"""

from __future__ import annotations

import random

from nextscale.jobs.curate.edit.settings import TASKS
from nextscale.jobs.sample_data.scenes.captions import FRAMES, RELATION_WORDS, listed, phrase
from nextscale.jobs.sample_data.scenes.draw import draw, png_bytes
from nextscale.jobs.sample_data.scenes.editing.edit import SceneEdit
from nextscale.jobs.sample_data.scenes.edits import USUAL, draw_edit
from nextscale.jobs.sample_data.scenes.sample import Sample
from nextscale.jobs.sample_data.scenes.truth import groups_of, relation_between, truth_of
from nextscale.jobs.sample_data.scenes.world import (
    BACKGROUNDS,
    CENTRES,
    COLORS,
    KINDS,
    SIZES,
    Scene,
    Shape,
    place_name,
    put,
    random_for,
    too_close,
)

_MIDDLE = [4]


def sample_scene(seed: int, index: int) -> Scene:
    """Sample scene `index` for a seed.

    Half of the scenes have a single shape, a quarter have identical shapes, and a quarter have different
    ones.
    """
    rng = random_for("scene", seed, index)
    background = rng.choice(list(BACKGROUNDS))
    plan = rng.choice(("single", "single", "equal", "different"))
    count = 1 if plan == "single" else rng.choice((2, 2, 3, 4))
    looks = [(rng.choice(KINDS), rng.choice(list(COLORS))) for _ in range(1 if plan == "equal" else count)]
    while (shapes := _place(rng, looks * count if plan == "equal" else looks)) is None:
        pass
    return Scene(shapes, background)


def _place(rng: random.Random, looks: list[tuple[str, str]]) -> tuple[Shape, ...] | None:
    """Return a shape for each (kind, colour), with a size and a grid cell, or None if two are too close."""
    cells = _MIDDLE if len(looks) == 1 and rng.random() < 0.7 else rng.sample(range(9), len(looks))
    size_of = {
        look: "large" if cells == _MIDDLE else rng.choice(list(SIZES)) for look in dict.fromkeys(looks)
    }
    shapes: list[Shape] = []
    for look, cell in zip(looks, cells, strict=True):
        side = SIZES[size_of[look]] * rng.uniform(1 - 0.02, 1 + 0.02)
        x, y = (CENTRES[at] + rng.uniform(-0.015, 0.015) for at in (cell % 3, cell // 3))
        shape = put(Shape(*look, size_of[look], x, y, side), x, y, margin=0.03)
        if any(too_close(shape, other, gap=0.05) for other in shapes):
            return None
        shapes.append(shape)
    return tuple(shapes)


def caption(scene: Scene, seed: int, index: int) -> str:
    """Return a true caption of the scene."""
    rng = random_for("caption", seed, index)
    text = rng.choice(FRAMES).format(_describe(rng, scene))
    return f"{text} on a {scene.background} background" if rng.random() < 0.4 else text


def _describe(rng: random.Random, scene: Scene) -> str:
    groups = groups_of(scene)
    with_color = rng.random() < 0.75 or len({shape.kind for shape, _ in groups}) < len(groups)
    with_size = rng.random() < 0.4
    phrases = [
        phrase(shape.kind, count, shape.color if with_color else "", shape.size if with_size else "")
        for shape, count in groups
    ]
    if len(scene.shapes) == 1:
        place = place_name(scene.shapes[0].x, scene.shapes[0].y)
        if place != "center" or rng.random() < 0.2:
            return f"{phrases[0]} at the {place}"
    elif len(scene.shapes) == len(phrases) == 2 and rng.random() < 0.6:
        first, second = rng.sample((0, 1), 2)
        relation = relation_between(scene.shapes[first], scene.shapes[second])
        return f"{phrases[first]} {rng.choice(RELATION_WORDS[relation])} {phrases[second]}"
    return listed(phrases)


def make_sample(seed: int, index: int, size: int) -> Sample:
    """Render record `index` for a seed at `size` pixels per side, with its caption and truth."""
    scene = sample_scene(seed, index)
    return Sample(png_bytes(draw(scene, size)), caption(scene, seed, index), truth_of(scene).to_json())


def sample_edit(seed: int, index: int) -> SceneEdit:
    """Sample an edit of scene `index`, using the first possible task in a weighted random order."""
    scene, rng = sample_scene(seed, index), random_for("edit", seed, index)
    order = sorted(TASKS, key=lambda task: rng.random() ** (1 / USUAL.get(task, 1)), reverse=True)
    return next(edit for task in order if (edit := draw_edit(scene, task, rng)))
