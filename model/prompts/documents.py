"""Define a tokenized document, which consists of text and image segments."""

from __future__ import annotations

from dataclasses import dataclass, field, replace
from typing import Literal

import numpy as np
import numpy.typing as npt

_NO_IDS: npt.NDArray[np.uint32] = np.empty(0, np.uint32)


_NO_CODES: npt.NDArray[np.uint16] = np.empty(0, np.uint16)


@dataclass(frozen=True)
class SegmentTokens:
    """The token arrays of one text or image segment of a document.

    A text has `ids`. An image has the codes `targets` and `inputs`, which are of equal length.
    """

    kind: Literal["text", "image"]
    loss: bool
    ids: npt.NDArray[np.uint32] = field(default_factory=lambda: _NO_IDS)
    schedule: str = ""
    targets: npt.NDArray[np.uint16] = field(default_factory=lambda: _NO_CODES)
    inputs: npt.NDArray[np.uint16] = field(default_factory=lambda: _NO_CODES)
    other_views: tuple[tuple[npt.NDArray[np.uint16], npt.NDArray[np.uint16]], ...] = ()
    """The targets and inputs of further crops and flips of the image."""
    is_masked_answer: bool = False
    """Whether a text without a loss is an assistant's turn."""

    @classmethod
    def of_views(
        cls, loss: bool, schedule: str, targets_VN: npt.NDArray[np.uint16], inputs_VN: npt.NDArray[np.uint16]
    ) -> SegmentTokens:
        """Build an image segment from the target and input codes of V views, with N codes per view."""
        first, *others = zip(targets_VN, inputs_VN, strict=True)
        return cls("image", loss, _NO_IDS, schedule, *first, tuple(others))


@dataclass(frozen=True)
class DocumentTokens:
    """A tokenized document, which extraction writes, packs contain and training reads."""

    sample_id: int
    family: str
    segments: tuple[SegmentTokens, ...]
    repeat: int = 0
    """The number of earlier copies of this document in the same set of packs."""

    @property
    def views(self) -> int:
        """The number of views (encoded crops and flips) that each image of the document has."""
        return 1 + max((len(one.other_views) for one in self.segments), default=0)

    def view(self, number: int) -> DocumentTokens:
        """Return the document with only view `number` of each image. The number wraps around."""
        if self.views == 1:
            return self

        def chosen(image: SegmentTokens) -> SegmentTokens:
            targets, inputs = ((image.targets, image.inputs), *image.other_views)[number % self.views]
            return replace(image, targets=targets, inputs=inputs, other_views=())

        return replace(self, segments=tuple(chosen(one) if one.other_views else one for one in self.segments))
