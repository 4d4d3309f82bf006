"""The recipe section `curation.thinking` (paper 6.4), and the settings of each chain-of-thought stage."""

from __future__ import annotations

from typing import Annotated

from pydantic import Field

from nextscale.infra.config.section import Section
from nextscale.jobs.common.vlm.settings import VlmSettings
from nextscale.jobs.curate.faces.settings import Blurring
from nextscale.jobs.curate.pictures.settings import Filters
from nextscale.jobs.curate.redaction.settings import Redacting
from nextscale.jobs.curate.scores.settings import Bounds, Scores, scores_of
from nextscale.jobs.curate.texts.settings import CheckingTexts
from nextscale.jobs.ingest.sources.settings import Source


class ThinkingFilters(Filters):
    """The thresholds for instructions and reasoning. Image thresholds apply only to a source's triplets."""

    min_instruction: int = Field(default=3, ge=1)
    """Minimum number of letters in the instruction. A character for a syllable or a word, as in Chinese,
    counts as three.
    """
    max_instruction: int = Field(default=2000, ge=1)
    """Maximum number of characters in the instruction."""
    min_reasoning: int = Field(default=10, ge=1)
    """Minimum number of letters in the reasoning, counted as for `min_instruction`."""
    max_reasoning: int = Field(default=4000, ge=1)
    """Maximum number of characters in the reasoning."""
    min_new_words: int = Field(default=3, ge=0)
    """Minimum number of distinct words of the reasoning that are not in the instruction."""


class ThinkingCuration(Section):
    """Chain-of-thought data: instruction, reasoning and image, from curated images or from a source."""

    share: float = Field(default=0.1, ge=0, le=1)
    """The fraction of curated images for which a vision-language model writes an instruction and reasoning.
    """
    filters: ThinkingFilters = ThinkingFilters()
    scores: Annotated[Scores, scores_of("thinking")] = Field(default={})
    """Further named scores for the source's triplets, built in or plug-ins (docs/reference/extending.md)."""


class WriteSettings(CheckingTexts, Redacting):
    """The settings of thinking/written, in which a VLM writes reasoning for one drop of t2i/captioned."""

    share: float
    filters: ThinkingFilters
    vlm: VlmSettings


class TripletSettings(CheckingTexts, Blurring, Redacting):
    """The settings of thinking/triplets, which filters one drop of thinking/scored and writes documents."""

    source: Source
    filters: ThinkingFilters
    scores: dict[str, Bounds] = Field(default={})
