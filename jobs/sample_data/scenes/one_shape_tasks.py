"""Generate the test examples for the scenes with one shape, each with an exact check of its result.

Every 120 examples of a task cover each look once. The input images and the prompts for generation are among
those that `one_shape.py` reserves, so no source has them.
"""

from __future__ import annotations

import itertools
import random
from collections.abc import Iterator
from functools import partial

from PIL import Image

from nextscale.jobs.curate.subject.documents import instruction
from nextscale.jobs.ingest.sources.settings import EditTask
from nextscale.jobs.sample_data.scenes import checks, one_shape
from nextscale.jobs.sample_data.scenes.albums import UNNAMED
from nextscale.jobs.sample_data.scenes.claims import parse_claims
from nextscale.jobs.sample_data.scenes.draw import draw
from nextscale.jobs.sample_data.scenes.one_shape import LOOKS, get_look
from nextscale.jobs.sample_data.scenes.tasks import Example, Task, build_edit_example
from nextscale.jobs.sample_data.scenes.truth import truth_of
from nextscale.jobs.sample_data.scenes.videos import write_story
from nextscale.jobs.sample_data.scenes.world import BACKGROUNDS, COLORS, KINDS, Scene, random_for

SIZE = 32
"""The side of the input images, in pixels."""


def make_generations(seed: int, count: int) -> list[Example]:
    """Return prompts that name a shape, its colour and the background."""
    return [
        Example([one_shape.write_test_caption(get_look(scene))], partial(checks.check_image, truth_of(scene)))
        for scene, _ in _sample_scenes("generate", seed, count)
    ]


def make_descriptions(seed: int, count: int) -> list[Example]:
    """Return images to describe."""
    images = (draw(scene, SIZE) for scene, _ in _sample_scenes("describe", seed, count))
    return [Example([one], partial(check_full_description, one), "text", max_text=16) for one in images]


def make_edits(task: EditTask, seed: int, count: int) -> list[Example]:
    """Return images, each with an instruction that names only the shape's new colour or new kind."""
    edits = (one_shape.build_edit(scene, task, rng) for scene, rng in _sample_scenes(task, seed, count))
    return [build_edit_example(edit, SIZE) for edit in edits]


def make_subjects(seed: int, count: int) -> list[Example]:
    """Return images, each with a request for its shape on another background."""
    examples = []
    for number, (scene, rng) in enumerate(_sample_scenes("subject", seed, count)):
        background = rng.choice([one for one in BACKGROUNDS if one != scene.background])
        text = instruction(UNNAMED, "same", one_shape.write_album_caption(background), number)
        check = partial(checks.check_image, truth_of(Scene(scene.shapes, background)))
        examples.append(Example([draw(scene, SIZE), text], check))
    return examples


def make_next_frames(seed: int, count: int) -> list[Example]:
    """Return the first frames of videos, each with the text that says in which direction the shape moves."""
    examples = []
    for scene, rng in _sample_scenes("next frame", seed, count):
        video, frame = one_shape.build_video(scene, rng), draw(scene, SIZE)
        caption, movement = write_story(video, [0.0, video.seconds])
        check = partial(checks.check_next_frame, frame, movement)
        examples.append(Example([caption], check, answer_start=[frame, movement]))
    return examples


def check_full_description(image: Image.Image, result: checks.Parts) -> bool:
    """Return whether a result's text is true of an image, and names its shape, colour and background."""
    claims = parse_claims(checks.join_texts(result))
    is_complete = bool(claims and claims.background and claims.include[0].color)
    return is_complete and checks.check_description(image, result)


def list_tasks() -> list[Task]:
    """Return the tasks of the scenes with one shape."""
    kinds, colors, backgrounds = len(KINDS), len(COLORS), len(BACKGROUNDS)
    return [
        Task("generate", "t2i", make_generations, 1 / len(LOOKS)),
        Task("describe", "understanding", make_descriptions, 1 / len(LOOKS)),
        Task("recolour", "edit", partial(make_edits, "recolour"), 1 / (kinds * backgrounds)),
        Task("replace", "edit", partial(make_edits, "replace"), 1 / (colors * backgrounds)),
        Task("subject", "subject", make_subjects, 1 / (kinds * colors)),
        Task("next frame", "video", make_next_frames, 1 / len(LOOKS)),
    ]


def _sample_scenes(task: str, seed: int, count: int) -> Iterator[tuple[Scene, random.Random]]:
    """Yield the test scenes of a task, each with a random generator for the rest of its example."""
    looks = random_for(f"test looks {task}", seed, 0).sample(LOOKS, len(LOOKS))
    for number, look in zip(range(count), itertools.cycle(looks)):
        rng = random_for(f"test {task}", seed, number)
        yield one_shape.sample_scene(rng, look, is_test=True), rng
