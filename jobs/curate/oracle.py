"""What curation may ask about records whose source knows their `truth`, in place of asking a model.

Curation knows only this interface. It finds what implements it by a target, and imports nothing of that.
"""

from __future__ import annotations

import pkgutil
import random
from collections.abc import Mapping, Sequence
from functools import cache
from typing import Any, Protocol, cast

from PIL import Image

from nextscale.jobs.sources.settings import EditTask

_TARGET = "nextscale.jobs.scenes.oracle:SceneOracle"

Truth = Mapping[str, Any]
"""A record's truth, as JSON values."""


class Oracle(Protocol):
    """Answers from the truth. Subjects and scenes are its own objects, which curation only hands back."""

    def claims(self, image: Image.Image, truth: Truth) -> list[tuple[str, bool]]:
        """Each claim of a truth in words, and whether the pixels bear it out."""

    def subject(self, reference: str, target: str) -> tuple[Any, str, bool] | None:
        """From two truths as JSON: the second's subject, its name, and whether both should show it."""

    def sees(self, image: Image.Image, subject: Any) -> bool:
        """Whether the pixels show a subject."""

    def question(self, truth: Truth) -> tuple[str, str]:
        """A question about an image, and its answer."""

    def riddle(self, truth: Truth, seed: int, sample_id: int) -> tuple[str, str]:
        """An indirect instruction for an image, and the reasoning that leads to it."""

    def story(self, truth: Truth, times: Sequence[float]) -> list[str]:
        """What a video shows at the first time, in seconds, and how it changes until each of the others."""

    def scene(self, source: str, side: int, image: bytes) -> Any | None:
        """What the record of this name shows, if these are its very bytes."""

    def can_edit(self, scene: Any, task: EditTask, rng: random.Random) -> bool:
        """Whether a scene allows an edit of a task."""

    def edit(self, scene: Any, task: EditTask, rng: random.Random, side: int) -> tuple[bytes, str, str]:
        """The edited image, the instruction and the truth as JSON, where `can_edit` has agreed."""


@cache
def oracle() -> Oracle:
    """That of the generated scenes, the only source with a truth."""
    return cast(Oracle, pkgutil.resolve_name(_TARGET)())
