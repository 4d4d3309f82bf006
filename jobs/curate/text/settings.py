"""The recipe section `curation.text` (paper 5.5), and the settings of each text curation stage."""

from __future__ import annotations

from typing import Annotated, Self

from pydantic import Field, model_validator

from nextscale.infra.config.section import Section
from nextscale.jobs.curate.redaction.settings import Redacting
from nextscale.jobs.curate.scores.settings import Bounds, Scores, scores_of
from nextscale.jobs.ingest.sources.settings import Source


class TextFilters(Section):
    """The thresholds of the text quality filters, from Gopher's rules (Rae et al., arXiv 2112.11446, A1)."""

    min_characters: int = Field(default=200, ge=1)
    """Minimum length of a text, in characters."""
    max_characters: int = Field(default=10_000_000, ge=1)
    """Maximum length of a text, in characters. A long text is cut into pieces later, so a book is kept."""
    min_words: int = Field(default=50, ge=1)
    """Minimum number of words in a text."""
    min_word_length: float = Field(default=3.0, ge=0)
    """Minimum mean word length of a text, in characters."""
    max_word_length: float = Field(default=10.0, ge=1)
    """Maximum mean word length of a text, in characters."""
    max_symbols: float = Field(default=0.1, ge=0)
    """Maximum number of `#` and ellipses per word."""
    min_alphabetic: float = Field(default=0.8, ge=0, le=1)
    """Minimum fraction of words that contain a letter. Lower it for mathematics."""
    min_stop_words: int = Field(default=2, ge=0)
    """Minimum number of distinct stop words. There are lists for English, Chinese, Japanese, Thai, Lao, Khmer
    and Burmese. A text in another language passes this limit, and those on the word length."""
    max_bullet_lines: float = Field(default=0.9, ge=0, le=1)
    """Maximum fraction of lines that start with a bullet."""
    max_ellipsis_lines: float = Field(default=0.3, ge=0, le=1)
    """Maximum fraction of lines that end with an ellipsis."""
    max_repeated_lines: float = Field(default=0.3, ge=0, le=1)
    """Maximum fraction of lines that repeat an earlier line."""
    max_top_phrase: float = Field(default=0.2, ge=0, le=1)
    """Maximum fraction of a text's characters that belong to its most frequent word bigram."""


class TextDuplicates(Section):
    """Near-duplicate detection among the texts of a drop."""

    min_similarity: float = Field(default=0.8, gt=0, le=1)
    """The Jaccard similarity of word 5-grams, estimated by MinHash, at or above which texts are duplicates.
    """


class TextCuration(Section):
    """Filtering, deduplication and mixing of text-only data."""

    max_bytes: int = Field(default=10_000_000, ge=1)
    """Maximum size of a text in bytes, checked before any other filter."""
    filters: TextFilters = TextFilters()
    scores: Annotated[Scores, scores_of("text")] = Field(default={})
    """Further named scores to store and filter by, built in or plug-ins (docs/reference/extending.md)."""
    duplicates: TextDuplicates = TextDuplicates()
    weights: dict[str, float] = Field(default_factory=dict)
    """The relative weight of each subset in the mix, counted in characters. Subsets are the parts of a `mix`
    source. By default, all texts are taken.
    """

    @model_validator(mode="after")
    def _check(self) -> Self:
        weights = self.weights.values()
        if min(weights, default=0) < 0 or (weights and not any(weights)):
            raise ValueError("weights must be non-negative, with at least one above 0")
        return self


class TextScoreSettings(Section):
    """The settings of the stage text/scored, which measures the texts in one drop of raw/text."""

    source: Source
    max_bytes: int


class TextFilterSettings(Section):
    """The settings of the stage text/filtered, which filters and deduplicates one drop of text/scored."""

    filters: TextFilters
    duplicates: TextDuplicates
    scores: dict[str, Bounds] = Field(default={})


class TextMixSettings(Redacting):
    """The settings of the stage text/mixed, which mixes all drops of text/filtered into documents."""

    source: Source
    max_bytes: int
    weights: dict[str, float]
