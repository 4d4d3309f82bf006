"""Answer curation's questions about synthetic scenes exactly, without a model.

`jobs.curate.oracle.Oracle` documents each method of the interface.
"""

from __future__ import annotations

import random
import re
from collections.abc import Mapping, Sequence
from typing import Any

from PIL import Image
from pydantic import ValidationError

from nextscale.jobs.ingest.sources.settings import EditTask
from nextscale.jobs.sample_data.scenes import first_generator, one_shape
from nextscale.jobs.sample_data.scenes.albums import AlbumTruth
from nextscale.jobs.sample_data.scenes.captions import phrase
from nextscale.jobs.sample_data.scenes.draw import MAX_SIZE, MIN_SIZE, draw, png_bytes
from nextscale.jobs.sample_data.scenes.edits import draw_edit, edit_truth
from nextscale.jobs.sample_data.scenes.riddles import riddle
from nextscale.jobs.sample_data.scenes.truth import Clause, Truth
from nextscale.jobs.sample_data.scenes.verify import verify
from nextscale.jobs.sample_data.scenes.videos import sample_video, write_story
from nextscale.jobs.sample_data.scenes.world import Scene, sample_scene

_PLACE = re.compile(r"^scenes:(-?\d+)/(\d+)#(\d+)$")
_NUMBERS = {1: "One.", 2: "Two.", 3: "Three.", 4: "Four."}


class SceneOracle:
    """A curation oracle for synthetic scenes, which answers from ground truth and by detecting shapes."""

    def claims(self, image: Image.Image, truth: Mapping[str, Any]) -> list[tuple[str, bool]]:
        """Return the text of each claim in a ground truth, and whether the image confirms the claim."""
        return [(one.text, one.passed) for one in verify(image, Truth.model_validate(truth)).clauses]

    def subject(self, reference: str, target: str) -> tuple[Clause, str, bool] | None:
        """Look up in the ground truth whether two images of synthetic albums show the same subject.

        The arguments are the two images' ground truths as JSON.

        Returns:
            The subject of the target's album, a phrase that names it, and whether both images show it. The
            result is None unless both images are from albums.
        """
        try:
            first, second = map(AlbumTruth.model_validate_json, (reference, target))
        except ValidationError:
            return None
        subject = second.subject
        words = second.name or phrase(subject.kind or "shape", 1, subject.color or "", subject.size or "")
        return subject, words, first.subject == subject and first.shows_subject and second.shows_subject

    def sees(self, image: Image.Image, subject: Clause) -> bool:
        """Return whether the image shows the subject."""
        return verify(image, Truth(tag="subject", include=(subject,))).passed

    def question(self, truth: Mapping[str, Any]) -> tuple[str, str]:
        """Return a question and its answer: the colour of a single shape, or else the number of shapes."""
        clauses = Truth.model_validate(truth).include
        first = clauses[0]
        if len(clauses) == 1 and first.count == 1 and first.color and first.kind:
            return f"What colour is the {first.kind}?", f"{first.color.title()}."
        total = sum(clause.count for clause in clauses)
        return "How many shapes are there?", _NUMBERS.get(total, f"{total}.")

    def riddle(self, truth: Mapping[str, Any], seed: int, sample_id: int) -> tuple[str, str]:
        """Return an instruction that describes the scene indirectly, and the reasoning that solves it."""
        return riddle(Truth.model_validate(truth), seed, sample_id)

    def story(self, truth: Mapping[str, Any], times: Sequence[float]) -> list[str]:
        """Return a description of a video at the first time, and of each change between consecutive times.

        The times are in seconds.
        """
        if truth.get("one_shape"):
            return write_story(one_shape.sample_video(truth["seed"], truth["index"]), times)
        return write_story(sample_video(truth["seed"], truth["index"], truth["motion"]), times)

    def scene(self, source: str, side: int, image: bytes) -> Scene | None:
        """Return the scene that a record's name refers to, or None unless it renders exactly as `image`."""
        found = _PLACE.match(source)
        if not found:
            return None
        seed, size, index = (int(text) for text in found.groups())
        if size != side or not MIN_SIZE <= size <= MAX_SIZE:
            return None
        scenes = (generator(seed, index) for generator in (sample_scene, first_generator.sample_scene))
        return next((scene for scene in scenes if png_bytes(draw(scene, size)) == image), None)

    def can_edit(self, scene: Scene, task: EditTask, rng: random.Random) -> bool:
        """Return whether the scene allows an edit of this task."""
        return draw_edit(scene, task, rng) is not None

    def edit(self, scene: Scene, task: EditTask, rng: random.Random, side: int) -> tuple[bytes, str, str]:
        """Apply a random edit, and return the result as PNG, the instruction, and the edit's truth."""
        edit = draw_edit(scene, task, rng)
        assert edit is not None, "only tasks that the scene allows are planned"
        return png_bytes(edit.picture_after(side)), edit.instruction, edit_truth(edit)
