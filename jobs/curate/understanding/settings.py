"""The recipe section `curation.understanding` (paper 5.1), and the settings of each of its stages."""

from __future__ import annotations

from typing import Annotated, Self

from pydantic import Field, model_validator

from nextscale.infra.config.section import Section
from nextscale.jobs.common.vlm.settings import VlmSettings
from nextscale.jobs.curate.faces.settings import Blurring
from nextscale.jobs.curate.redaction.settings import Redacting
from nextscale.jobs.curate.scores.settings import Bounds, Scores, scores_of
from nextscale.jobs.curate.texts.settings import CheckingTexts
from nextscale.jobs.ingest.sources.settings import Source


class TextRich(Section):
    """The thresholds at which an image has enough text, as recognised by OCR, to get a question about it."""

    min_characters: int = Field(default=8, ge=1)
    """Minimum number of letters and digits that OCR must recognise in the image."""
    min_confidence: float = Field(default=0.8, ge=0, le=1)
    """Minimum mean OCR confidence of the recognised lines."""


class Dialogues(Section):
    """The size limits for the images and texts of a source's own dialogues."""

    max_bytes: int = Field(default=50_000_000, ge=1)
    """Maximum size of an image file in bytes, checked before decoding."""
    max_pixels: int = Field(default=100_000_000, ge=1)
    """Maximum width times height of an image, checked before decoding."""
    min_side: int = Field(default=32, ge=1)
    """Minimum length of an image's shorter side, in pixels."""
    max_characters: int = Field(default=20_000, ge=1)
    """Maximum number of characters in all turns of a dialogue together."""


class UnderstandingCuration(Section):
    """The curation of image understanding data, from curated images and from a source's dialogues.

    `rewritten`, `knowledge` and `inverted` are fractions of all curated images. The remaining images are not
    used.
    """

    rewritten: float = Field(default=0.5, ge=0, le=1)
    """The fraction of images that become captioning data with a caption that the VLM rewrites.

    Without a VLM, the original caption is used.
    """
    knowledge: float = Field(default=0.1, ge=0, le=1)
    """The fraction of images that get a knowledge question about their content."""
    inverted: float = Field(default=0.1, ge=0, le=1)
    """The fraction of images that become captioning data: the image first, then its existing caption."""
    text_rich: TextRich | None = TextRich()
    """The thresholds above which an image with text gets an OCR question, regardless of the fractions. Null:
    no OCR is run.
    """
    dialogues: Dialogues = Dialogues()
    scores: Annotated[Scores, scores_of("understanding")] = Field(default={})
    """Further named scores for the source's dialogues, built in or plug-ins (docs/reference/extending.md)."""

    @model_validator(mode="after")
    def _check(self) -> Self:
        if (total := self.rewritten + self.knowledge + self.inverted) > 1 + 1e-9:
            raise ValueError(f"the shares rewritten, knowledge and inverted add up to {total:g}, more than 1")
        return self


class ReadTextSettings(Section):
    """The (empty) settings of the stage understanding/read, which runs OCR on one drop of t2i/captioned."""


class WriteSettings(CheckingTexts, Redacting):
    """The settings of the stage understanding/written, which writes questions and answers about images.

    The inputs are one drop of t2i/captioned and, if `text_rich` is set, of understanding/read.
    """

    rewritten: float
    knowledge: float
    inverted: float
    text_rich: TextRich | None
    vlm: VlmSettings


class CheckDialoguesSettings(CheckingTexts):
    """The settings of the stage understanding/checked, which measures one drop of raw/understanding."""

    source: Source
    max_bytes: int
    max_pixels: int


class DialoguesSettings(CheckingTexts, Blurring, Redacting):
    """The settings of the stage understanding/dialogues, which filters dialogues and writes the documents.

    The input is one drop of understanding/checked.
    """

    source: Source
    dialogues: Dialogues
    scores: dict[str, Bounds] = Field(default={})
