"""Sample edits of scenes with their ground truth, including deliberately wrong edits.

Every instruction is true, refers to one shape or to a group of identical shapes, and has a visible effect:
`jobs.sample_data.scenes.verify` confirms the edit's claims on the edited image and rejects them on the
original. A task has no edit for a scene if there is no room for it, or if the result could not be verified.
"""

from __future__ import annotations

import itertools
import json
import random
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass

from nextscale.jobs.curate.edit.settings import TASKS
from nextscale.jobs.ingest.sources.settings import EditTask
from nextscale.jobs.sample_data.scenes.draw import draw, png_bytes
from nextscale.jobs.sample_data.scenes.editing import pictures, shapes
from nextscale.jobs.sample_data.scenes.editing.edit import SceneEdit
from nextscale.jobs.sample_data.scenes.truth import groups_of, truth_of
from nextscale.jobs.sample_data.scenes.world import Scene, Scenes, random_for, sample_scene

ALWAYS_WRONG = ("nothing", "scene")
"""The two kinds of deliberate mistake that can be put into any synthetic edit.

With "nothing", the image is unchanged. With "scene", the result shows an unrelated scene. An edit can add its
own `mistakes`: "shape" changes the wrong shape, and "color" uses the wrong colour.
"""

USUAL: dict[EditTask, float] = {"add": 4, "remove": 4, "replace": 4, "recolour": 2, "background": 2}
"""The default sampling weights of edit tasks. Unlisted tasks have 1. As in public data, a few tasks dominate.
"""

_KEPT_BY_LOOKS = {1: 0.1, 2: 0.5}

_MAKERS: dict[EditTask, Callable[[Scene, random.Random], SceneEdit | None]] = {
    "add": shapes.add,
    "remove": shapes.remove,
    "replace": shapes.replace,
    "recolour": shapes.recolour,
    "move": shapes.move,
    "resize": shapes.resize,
    "background": pictures.background,
    "lighting": pictures.lighting,
    "zoom": pictures.zoom,
    "viewpoint": pictures.viewpoint,
    "text": pictures.text,
    "style": pictures.style,
}


@dataclass(frozen=True)
class EditSample:
    """An editing example as a source yields it: the images before and after as PNG, and the instruction."""

    before: bytes
    after: bytes
    instruction: str
    task: EditTask
    truth: str
    """The ground truth as JSON, with the keys `task`, `before`, `after` and `wrong`.

    `before` and `after` are the truths of the input and of the expected result. `wrong` names the mistake in
    the actual result, or is null.
    """


def draw_edit(scene: Scene, task: EditTask, rng: random.Random) -> SceneEdit | None:
    """Sample a random edit of a scene for this task, or return None if the scene allows none."""
    return _MAKERS[task](scene, rng)


def sample_edit(
    seed: int, index: int, tasks: Mapping[EditTask, float] | None = None, crowded: bool = False
) -> SceneEdit:
    """Sample edit `index` for a seed: first a task, and then a scene in which that task is possible.

    Tasks are weighted by `tasks`, or else by `USUAL`. With `crowded`, most scenes have several different
    shapes.
    """
    rng = random_for("edit", seed, index)
    (task,) = rng.choices(
        list(TASKS), [tasks.get(task, 0) if tasks else USUAL.get(task, 1) for task in TASKS]
    )
    scenes = (sample_scene(rng.getrandbits(31), 0) for _ in itertools.count())
    edits = (draw_edit(scene, task, rng) for scene in (_crowded_scenes(rng) if crowded else scenes))
    return next(edit for edit in edits if edit is not None)


def _crowded_scenes(rng: random.Random) -> Iterator[Scene]:
    """Yield random scenes endlessly, skipping many that have only one or two different-looking shapes."""
    for scene in (sample_scene(rng.getrandbits(31), 0) for _ in itertools.count()):
        if rng.random() < _KEPT_BY_LOOKS.get(len(groups_of(scene)), 1):
            yield scene


def make_edit(
    edit: SceneEdit, size: int, rng: random.Random, wrong: bool = False, scenes: Scenes = sample_scene
) -> EditSample:
    """Render an edit's two images at `size` pixels per side, and return them with its instruction and truth.

    If `wrong`, the second image deliberately does not follow the instruction.
    """
    way = rng.choice([*ALWAYS_WRONG, *edit.mistakes]) if wrong else None
    if way is None:
        after = edit.picture_after(size)
    elif way == "nothing":
        after = edit.picture_before(size)
    elif way == "scene":  # The other scene has none of the kinds of shape that the result should have.
        kinds = {shape.kind for shape in edit.after.shapes}
        others = (scenes(rng.getrandbits(32), 0) for _ in itertools.count())
        after = draw(next(o for o in others if kinds.isdisjoint(shape.kind for shape in o.shapes)), size)
    else:
        after = draw(edit.mistakes[way], size)
    before = png_bytes(edit.picture_before(size))
    return EditSample(before, png_bytes(after), edit.instruction, edit.task, edit_truth(edit, way))


def edit_truth(edit: SceneEdit, wrong: str | None = None) -> str:
    """Return an edit's ground truth as one line of JSON. `wrong` names the mistake in the result, if any."""
    truth = {
        "task": edit.task,
        "before": truth_of(edit.before).to_dict(),
        "after": edit.truth.to_dict(),
        "wrong": wrong,
    }
    return json.dumps(truth)
