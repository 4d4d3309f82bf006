"""The interface through which curation gets exact answers about synthetic records, without asking a VLM.

A synthetic source stores the ground truth of each record in the column `truth`. Curation depends only on the
protocol `Oracle`. The implementation is in a higher layer, so it is loaded by its import path at run time.
"""

from __future__ import annotations

import pkgutil
import random
from collections.abc import Mapping, Sequence
from functools import cache
from typing import Any, Protocol, cast

from PIL import Image

from nextscale.jobs.ingest.sources.settings import EditTask

_TARGET = "nextscale.jobs.sample_data.scenes.oracle:SceneOracle"

Truth = Mapping[str, Any]
"""The ground truth of a synthetic record, as JSON values."""


class Oracle(Protocol):
    """A replacement for a VLM that answers from the ground truth of synthetic records.

    Subjects and scenes are opaque objects, which curation only passes back to the oracle.
    """

    def claims(self, image: Image.Image, truth: Truth) -> list[tuple[str, bool]]:
        """Return each statement of the ground truth as text, paired with whether the image confirms it."""

    def subject(self, reference: str, target: str) -> tuple[Any, str, bool] | None:
        """Look up in the ground truth whether two synthetic images are meant to show the same subject.

        The arguments are the ground truths of the two images, as JSON.

        Returns:
            The target image's subject, a phrase that names it, and whether both images should show it. The
            result is None if the ground truths define no subject.
        """

    def sees(self, image: Image.Image, subject: Any) -> bool:
        """Return whether the image shows the given subject, judged from its pixels."""

    def question(self, truth: Truth) -> tuple[str, str]:
        """Build a question about an image, and the correct answer, from the image's ground truth."""

    def riddle(self, truth: Truth, seed: int, sample_id: int) -> tuple[str, str]:
        """Build an indirect instruction that describes an image, and the reasoning that resolves it."""

    def story(self, truth: Truth, times: Sequence[float]) -> list[str]:
        """Return one text for each of `times`, in seconds, from a synthetic video's ground truth.

        The first text describes the scene. Each later text says what has changed since the previous time.
        """

    def scene(self, source: str, side: int, image: bytes) -> Any | None:
        """Recover the description from which the synthetic record named `source` was rendered.

        Return None unless rendering it at `side` pixels gives exactly the bytes in `image`.
        """

    def can_edit(self, scene: Any, task: EditTask, rng: random.Random) -> bool:
        """Return whether an edit of the given task can be applied to the scene."""

    def edit(self, scene: Any, task: EditTask, rng: random.Random, side: int) -> tuple[bytes, str, str]:
        """Apply a random edit of type `task` to a synthetic scene for which `can_edit` returned True.

        Return the edited image, the instruction, and the edit's ground truth as JSON.
        """


@cache
def oracle() -> Oracle:
    """Load the oracle of the synthetic shapes dataset, which is the only source with a ground truth."""
    return cast(Oracle, pkgutil.resolve_name(_TARGET)())
