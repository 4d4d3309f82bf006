"""Curation of understanding (paper 5.1): its section of the recipe, and the settings of each stage."""

from __future__ import annotations

from typing import Annotated, Self

from pydantic import Field, model_validator

from nextscale.infra.section import Section, _is_empty
from nextscale.jobs.curate.faces.settings import Blurring
from nextscale.jobs.curate.redaction.settings import Redacting
from nextscale.jobs.curate.scores.settings import Bounds, Scores, scores_of
from nextscale.jobs.sources.settings import Source
from nextscale.jobs.vlm.settings import VlmSettings


class TextRich(Section):
    """When an image has enough text, by optical character recognition (OCR), to get a question about it."""

    min_characters: int = Field(default=8, ge=1)
    """Minimum number of recognised characters."""
    min_confidence: float = Field(default=0.8, ge=0, le=1)
    """Minimum mean confidence of the recognised lines."""


class Dialogues(Section):
    """Limits for a source's own dialogues."""

    max_bytes: int = Field(default=50_000_000, ge=1)
    """Maximum file size of an image, checked before decoding."""
    max_pixels: int = Field(default=100_000_000, ge=1)
    """Maximum width times height of an image, checked before decoding."""
    min_side: int = Field(default=32, ge=1)
    """Minimum shorter side of an image, in pixels."""
    max_characters: int = Field(default=20_000, ge=1)
    """Maximum characters in all turns together."""


class UnderstandingCuration(Section):
    """Image understanding data. The shares are of all curated images; the rest is not used."""

    rewritten: float = Field(default=0.5, ge=0, le=1)
    """Share that gets a caption rewritten by the VLM, or unchanged if there is none."""
    knowledge: float = Field(default=0.1, ge=0, le=1)
    """Share that gets a knowledge question about what is shown."""
    inverted: float = Field(default=0.1, ge=0, le=1)
    """Share that becomes captioning data: the image first, then its caption."""
    text_rich: TextRich | None = TextRich()
    """Images with text get an OCR question, whatever the shares; null: no OCR."""
    dialogues: Dialogues = Dialogues()
    scores: Annotated[Scores, scores_of("understanding")] = Field(default={}, exclude_if=_is_empty)
    """Further scores of the source's dialogues, by name: built-in ones or plug-ins (docs/extending.md)."""

    @model_validator(mode="after")
    def _check(self) -> Self:
        if (total := self.rewritten + self.knowledge + self.inverted) > 1 + 1e-9:
            raise ValueError(f"the shares rewritten, knowledge and inverted add up to {total:g}, more than 1")
        return self


class ReadTextSettings(Section):
    """understanding/read, input t2i/captioned (one drop): the text in every image, without thresholds."""


class WriteSettings(Redacting):
    """understanding/written, inputs t2i/captioned and, with text_rich, understanding/read (one drop)."""

    rewritten: float
    knowledge: float
    inverted: float
    text_rich: TextRich | None
    vlm: VlmSettings


class CheckDialoguesSettings(Section):
    """understanding/checked, input raw/understanding (one drop): dialogues measured, without thresholds."""

    source: Source
    max_bytes: int
    max_pixels: int


class DialoguesSettings(Blurring, Redacting):
    """understanding/dialogues, input understanding/checked (one drop): publishes the curated documents."""

    source: Source
    dialogues: Dialogues
    scores: dict[str, Bounds] = Field(default={}, exclude_if=_is_empty)
