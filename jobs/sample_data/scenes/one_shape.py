"""Sample the records of the sources with `one_shape`: one large shape near the centre of a plain background.

These scenes are simple enough for a new transformer to learn in minutes on a CPU. A scene has one of 120
*looks*: a kind of shape, a colour and a background. No instruction and no text of a video names the shape, so
a model must read it from the input image.

A quarter of the shape's positions, and one wording of each look's caption, are reserved for the tests in
`one_shape_tasks.py`. No source shows them, whatever its seed.
"""

from __future__ import annotations

import itertools
import random
from collections.abc import Mapping
from dataclasses import replace
from typing import NamedTuple

from nextscale.jobs.ingest.sources.settings import ONE_SHAPE_EDITS, EditTask
from nextscale.jobs.sample_data.scenes.albums import UNNAMED, AlbumTruth
from nextscale.jobs.sample_data.scenes.captions import FRAMES, phrase
from nextscale.jobs.sample_data.scenes.draw import draw, png_bytes
from nextscale.jobs.sample_data.scenes.editing.edit import SceneEdit, claims_of
from nextscale.jobs.sample_data.scenes.sample import Sample
from nextscale.jobs.sample_data.scenes.truth import Clause, truth_of
from nextscale.jobs.sample_data.scenes.videos import SECONDS, STEP, STEP_TIMES, Camera, Video
from nextscale.jobs.sample_data.scenes.world import (
    BACKGROUNDS,
    CENTRES,
    COLORS,
    KINDS,
    Scene,
    Shape,
    random_for,
)


class Look(NamedTuple):
    """The three attributes of a scene with one shape that a text can state."""

    kind: str
    color: str
    background: str


LOOKS = [Look(*one) for one in itertools.product(KINDS, COLORS, BACKGROUNDS)]

_SUBJECTS = LOOKS[:: len(BACKGROUNDS)]
_GRID = 256
"""The number of steps along the image's side in which positions and sizes vary.

`draw` resolves each step, so two scenes that differ by one step never have the same pixels.
"""
_OFFSETS = list(itertools.product(range(-3, 4), repeat=2))
_SIDES = (118, 120, 122)
_WORDINGS = list(dict.fromkeys(FRAMES))
_WITHOUT_BACKGROUND = 0.2
"""The fraction of the captions that do not name the background."""

_BLANK_EVERY, _STATIC_EVERY = 50, 20
"""The intervals of the planted bad records: an image without a shape, and a video without motion."""

_INSTRUCTIONS: dict[EditTask, tuple[str, ...]] = {
    "recolour": ("Make it {}.", "Paint it {}.", "Color the shape {}."),
    "replace": ("Turn it into a {}.", "Replace it with a {}.", "Change the shape to a {}."),
}


def sample_scene(rng: random.Random, look: Look | None = None, is_test: bool = False) -> Scene:
    """Sample a position and a size for a look, which is random unless it is given."""
    kind, color, background = look or rng.choice(LOOKS)
    right, down = rng.choice([one for one in _OFFSETS if (sum(one) % 4 == 0) == is_test])
    shape = Shape(kind, color, "large", 0.5 + right / _GRID, 0.5 + down / _GRID, rng.choice(_SIDES) / _GRID)
    return Scene((shape,), background)


def sample_numbered_scene(seed: int, index: int) -> Scene:
    """Sample scene `index` for a seed."""
    return sample_scene(random_for("one shape", seed, index))


def get_look(scene: Scene) -> Look:
    """Return the look of a scene with one shape."""
    (shape,) = scene.shapes
    return Look(shape.kind, shape.color, scene.background)


def write_test_caption(look: Look) -> str:
    """Write the one caption of a look that no source has."""
    return _write_caption(look, _get_test_wording(look))


def make_sample(seed: int, index: int, size: int) -> Sample:
    """Render captioned image `index`. Some images are blank on purpose, for curation to reject."""
    scene, rng = sample_numbered_scene(seed, index), random_for("caption", seed, index)
    look = get_look(scene)
    wording = rng.choice([one for one in _WORDINGS if one != _get_test_wording(look)])
    caption = _write_caption(look, wording, rng.random() >= _WITHOUT_BACKGROUND)
    shown = replace(scene, shapes=()) if (index + 1) % _BLANK_EVERY == 0 else scene
    return Sample(png_bytes(draw(shown, size)), caption, truth_of(scene).to_json())


def sample_edit(seed: int, index: int, tasks: Mapping[EditTask, float] | None) -> SceneEdit:
    """Sample edit `index` for a seed. `tasks` weights the kinds of edit; None weights them equally."""
    rng, weights = random_for("one shape edit", seed, index), tasks or dict.fromkeys(ONE_SHAPE_EDITS, 1.0)
    (task,) = rng.choices(list(weights), list(weights.values()))
    return build_edit(sample_scene(rng), task, rng)


def build_edit(scene: Scene, task: EditTask, rng: random.Random) -> SceneEdit:
    """Build an edit that gives the shape another colour or another kind, and leaves it in its place."""
    (shape,) = scene.shapes
    if task == "recolour":
        new = rng.choice([one for one in COLORS if one != shape.color])
        after = replace(scene, shapes=(replace(shape, color=new),))
    else:
        new = rng.choice([one for one in KINDS if one != shape.kind])
        after = replace(scene, shapes=(replace(shape, kind=new),))
    return SceneEdit(task, rng.choice(_INSTRUCTIONS[task]).format(new), scene, after, claims_of(task, after))


def make_album_sample(seed: int, index: int, pictures: int, size: int) -> Sample:
    """Render album image `index`. An album shows its shape on each background in turn.

    The last image of an album with more than three images shows another shape, for curation to reject.
    """
    number, position = divmod(index, pictures)
    subject = _SUBJECTS[number % len(_SUBJECTS)]
    stranger = random_for("one shape album", seed, number).choice(
        [one for one in _SUBJECTS if one != subject]
    )
    look = stranger if position == pictures - 1 >= len(BACKGROUNDS) else subject
    background = list(BACKGROUNDS)[(number + position) % len(BACKGROUNDS)]
    scene = sample_scene(random_for("album picture", seed, index), look._replace(background=background))
    clause = Clause(kind=subject.kind, color=subject.color, size="large")
    truth = AlbumTruth(scene=truth_of(scene), subject=clause, name=UNNAMED)
    text = truth.model_dump_json(by_alias=True, exclude_none=True)
    return Sample(png_bytes(draw(scene, size)), write_album_caption(background), text)


def write_album_caption(background: str) -> str:
    """Write the caption of an album image, which names only its background."""
    return f"{UNNAMED} on a {background} background"


def sample_video(seed: int, index: int) -> Video:
    """Sample video `index` for a seed. In some videos nothing moves on purpose, for curation to reject."""
    rng = random_for("one shape video", seed, index)
    video = build_video(sample_scene(rng), rng)
    return replace(video, motion="static", after=video.before) if (index + 1) % _STATIC_EVERY == 0 else video


def build_video(scene: Scene, rng: random.Random) -> Video:
    """Build a video in which the shape moves by one cell of the 3x3 grid, to the left or to the right."""
    (shape,), step = scene.shapes, rng.choice((-1, 1)) * (CENTRES[1] - CENTRES[0])
    after = replace(scene, shapes=(replace(shape, x=shape.x + step),))
    return Video(STEP, float(SECONDS[0]), scene, after, *STEP_TIMES, Camera(), False, "", names_shapes=False)


def _get_test_wording(look: Look) -> str:
    return _WORDINGS[LOOKS.index(look) % len(_WORDINGS)]


def _write_caption(look: Look, wording: str, with_background: bool = True) -> str:
    text = wording.format(phrase(look.kind, color=look.color))
    return f"{text} on a {look.background} background" if with_background else text
