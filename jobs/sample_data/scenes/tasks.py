"""Generate test examples for every task of the synthetic scenes, each with an exact check of its result.

A *task* is a skill that gets a score of its own, such as one kind of edit. The examples depend only on a
seed, and are worded like the curated training data. No training source should use the same seed.
"""

from __future__ import annotations

import itertools
from collections.abc import Callable, Sequence
from dataclasses import dataclass, replace
from functools import partial
from typing import Literal

from PIL import Image

from nextscale.jobs.curate.subject.documents import instruction
from nextscale.jobs.ingest.sources.settings import EditTask
from nextscale.jobs.sample_data.scenes import checks
from nextscale.jobs.sample_data.scenes.albums import UNNAMED, build_lone_truth, write_lone_caption
from nextscale.jobs.sample_data.scenes.captions import phrase
from nextscale.jobs.sample_data.scenes.checks import Parts
from nextscale.jobs.sample_data.scenes.draw import draw
from nextscale.jobs.sample_data.scenes.edit_checks import check_edit
from nextscale.jobs.sample_data.scenes.editing.edit import SceneEdit
from nextscale.jobs.sample_data.scenes.edits import draw_edit
from nextscale.jobs.sample_data.scenes.oracle import SceneOracle
from nextscale.jobs.sample_data.scenes.prompts import random_prompts
from nextscale.jobs.sample_data.scenes.riddles import riddle
from nextscale.jobs.sample_data.scenes.text_checks import check_continuation
from nextscale.jobs.sample_data.scenes.texts import write_text
from nextscale.jobs.sample_data.scenes.truth import truth_of
from nextscale.jobs.sample_data.scenes.videos import STEP, frames, sample_video
from nextscale.jobs.sample_data.scenes.world import BACKGROUNDS, CENTRES, Scene, random_for, sample_scene

TEST_SEED = 1_000_000
"""The seed of the test examples. It is large because training sources use small seeds."""

SIZE = 64
"""The side of the input images, in pixels."""


@dataclass(frozen=True)
class Example:
    """A request to a model, with the function that says whether a result is right."""

    question: Parts
    """The user's turn. It is empty if the model continues a plain text."""
    check: Callable[[Parts], bool]
    mode: Literal["picture", "text", "think", "interleaved"] = "picture"
    """The kind of output to generate, as for `nextscale generate`."""
    answer_start: Parts = ()
    """The beginning of the answer, which the model continues."""
    max_text: int = 0
    """The maximum number of text tokens to generate."""

    @property
    def request(self) -> Parts:
        """Everything that the model is given."""
        return [*self.question, *self.answer_start]

    def with_input_of(self, other: Example) -> Example:
        """Return a control example with another example's input image, or its prompt if it has no image."""
        has_image = bool(checks.list_images(self.request))
        return self.with_image_of(other) if has_image else replace(self, question=other.question)

    def with_image_of(self, other: Example) -> Example:
        """Return a control example, which shows another example's input image but expects the same result."""
        (image,) = checks.list_images(other.request)
        question, answer_start = (
            [part if isinstance(part, str) else image for part in parts]
            for parts in (self.question, self.answer_start)
        )
        return replace(self, question=question, answer_start=answer_start)


def make_generations(seed: int, count: int) -> list[Example]:
    """Return text-to-image prompts that cycle through the categories of `prompts.py`."""
    prompts = random_prompts(seed, count)
    return [Example([one.text], partial(checks.check_image, one.truth)) for one in prompts]


def make_descriptions(seed: int, count: int) -> list[Example]:
    """Return images to describe."""
    images = (draw(sample_scene(seed, number), SIZE) for number in range(count))
    return [Example([one], partial(checks.check_description, one), "text", max_text=40) for one in images]


def make_edits(task: EditTask, seed: int, count: int) -> list[Example]:
    """Return edits of one kind. Scenes that do not allow such an edit are skipped."""
    edits = (draw_edit(sample_scene(seed, n), task, random_for(task, seed, n)) for n in itertools.count())
    return [build_edit_example(edit, SIZE) for edit in itertools.islice(filter(None, edits), count)]


def build_edit_example(edit: SceneEdit, size: int) -> Example:
    """Build the test of one edit, with images of `size` pixels per side."""
    before = edit.picture_before(size)
    check = partial(check_edit, before, edit.instruction, edit.picture_after(size), edit.truth)
    return Example([before, edit.instruction], check)


def make_subjects(seed: int, count: int) -> list[Example]:
    """Return requests for the shape of an input image at another position, on another background."""
    examples = []
    for number in range(count):
        rng, shape = random_for("subject", seed, number), sample_scene(seed, number).shapes[0]
        positions = rng.sample(list(itertools.product(CENTRES, CENTRES)), 2)
        before, after = (
            Scene((replace(shape, x=x, y=y),), background)
            for (x, y), background in zip(positions, rng.sample(list(BACKGROUNDS), 2), strict=True)
        )
        text = instruction(UNNAMED, "same", write_lone_caption(after), number)
        examples.append(
            Example([draw(before, SIZE), text], partial(checks.check_image, build_lone_truth(after)))
        )
    return examples


def make_next_frames(seed: int, count: int, motion: str = STEP) -> list[Example]:
    """Return the first frames of videos with this kind of motion, each with the text of the next frame."""
    examples = []
    for number in range(count):
        video = replace(sample_video(seed, number, motion), textured=False)
        truth = {"seed": seed, "index": number, "motion": motion}
        caption, movement = SceneOracle().story(truth, [0.0, video.seconds])
        frame = Image.fromarray(next(frames(video, SIZE)).pixels_hw3)
        check = partial(checks.check_next_frame, frame, movement)
        examples.append(Example([caption], check, answer_start=[frame, movement]))
    return examples


def make_stories(seed: int, count: int) -> list[Example]:
    """Return prompts for a story about one shape, in which the model generates both images and the text."""
    examples = []
    for scene in (sample_scene(seed, number) for number in range(count)):
        kind, color = scene.shapes[0].kind, scene.shapes[0].color
        prompt = f"a story about {phrase(kind, 1, color)} on a {scene.background} background"
        check = partial(checks.check_story, kind, color, scene.background)
        examples.append(Example([prompt], check, "interleaved", (), 40))
    return examples


def make_counts(seed: int, count: int) -> list[Example]:
    """Return texts about a scene that end just before the number of its shapes.

    The model writes enough tokens to finish the paragraph, whose last sentence names an absent colour.
    """
    texts = (write_text(seed, number) for number in itertools.count())
    splits = filter(None, (checks.split_at_count(one.text) for one in texts if one.flaw is None))
    return [
        Example((), partial(check_continuation, start, number), "text", [start], max_text=48)
        for start, number in itertools.islice(splits, count)
    ]


def make_riddles(seed: int, count: int) -> list[Example]:
    """Return riddles, for which the model writes its reasoning and then generates the image."""
    examples = []
    for number in range(count):
        text, reasoning = riddle(truth_of(sample_scene(seed, number)), seed, number)
        solution = checks.parse_solution(reasoning)
        assert solution is not None
        examples.append(Example([text], partial(checks.check_riddle, solution), "think", max_text=120))
    return examples


@dataclass(frozen=True)
class Task:
    """A scored task, with the family of the data that teaches it."""

    name: str
    family: str
    make_examples: Callable[[int, int], list[Example]]
    """The function that returns the first examples for a seed and a count."""
    chance: float | None = None
    """The accuracy of guessing what the input image shows, or what the prompt says if there is no image."""


def list_tasks(edits: Sequence[EditTask]) -> list[Task]:
    """Return the tasks of all families, with one task for each of these kinds of edit."""
    return [
        Task("generate", "t2i", make_generations),
        Task("describe", "understanding", make_descriptions),
        *(Task(edit, "edit", partial(make_edits, edit)) for edit in edits),
        Task("subject", "subject", make_subjects),
        Task("next frame", "video", make_next_frames),
        Task("story", "video", make_stories),
        Task("count", "text", make_counts),
        Task("riddle", "thinking", make_riddles),
    ]
