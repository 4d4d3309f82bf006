"""The recipe section `curation.web` (paper 5.4), and the settings of each of its stages."""

from __future__ import annotations

from typing import Annotated

from pydantic import Field

from nextscale.infra.config.section import Section
from nextscale.jobs.curate.faces.settings import Blurring
from nextscale.jobs.curate.pictures.settings import Filters
from nextscale.jobs.curate.redaction.settings import Redacting
from nextscale.jobs.curate.scores.settings import Bounds, Scores, scores_of
from nextscale.jobs.curate.text.settings import TextDuplicates, TextFilters
from nextscale.jobs.ingest.sources.settings import Source


class PageImageFilters(Filters):
    """The thresholds for the images of a web page. An image beyond one is dropped, and its page stays."""

    min_entropy: float = Field(default=0.1, ge=0)
    """Minimum entropy of the luminance histogram, in bits. A diagram has far less than a photo."""
    max_border: float = Field(default=1, ge=0, le=1)
    """Maximum fraction of the area in a uniform border. The default keeps diagrams with wide margins."""
    max_frame: float = Field(default=1, ge=0, le=1)
    """Maximum fraction of the area in bands along the sides. The default keeps screenshots of windows."""
    min_shown_side: int = Field(default=65, ge=1)
    """Minimum longer side in pixels, both of the file and as the page displays it; drops icons."""
    max_pages: int | None = Field(default=10, ge=1)
    """Maximum number of a drop's pages that show an image. An image on at least three pages is also dropped
    if it opens or closes most of them, or is on half of all pages. Null keeps recurring images.
    """


class PageFilters(TextFilters):
    """The thresholds for the text of a web page: Gopher's rules, loosened for guides in any language."""

    min_characters: int = Field(default=40, ge=1)
    """Minimum length of a page's text, in characters."""
    min_words: int = Field(default=10, ge=1)
    """Minimum number of words in a page."""
    min_alphabetic: float = Field(default=0.5, ge=0, le=1)
    """Minimum fraction of words that contain a letter."""
    min_stop_words: int = Field(default=0, ge=0)
    """Minimum number of distinct stop words."""
    max_repeated_lines: float = Field(default=0.5, ge=0, le=1)
    """Maximum fraction of lines that repeat an earlier line."""
    max_top_phrase: float = Field(default=0.4, ge=0, le=1)
    """Maximum fraction of a page's characters that belong to its most frequent word bigram."""


class PageLimits(Section):
    """The size of the documents into which a long page is cut."""

    max_images: int = Field(default=5, ge=1)
    """Maximum number of images per document. `levels.<name>.max_frames` can lower it for a level."""
    max_text_bytes: int = Field(default=4000, ge=64)
    """Maximum length of a document's texts in UTF-8. No text tokenizer needs more than a token per byte."""


class WebCuration(Section):
    """Filtering, deduplication and cutting of interleaved web documents."""

    images: PageImageFilters = PageImageFilters()
    filters: PageFilters = PageFilters()
    scores: Annotated[Scores, scores_of("web")] = Field(default={})
    """Further named scores of whole pages to store and filter by, either built in or plug-ins."""
    duplicates: TextDuplicates = TextDuplicates()
    documents: PageLimits = PageLimits()


CURATION = WebCuration()


class PageFilterSettings(Section):
    """The settings of the stage web/filtered, which decides on the pages and images of one drop."""

    images: PageImageFilters
    filters: PageFilters
    duplicates: TextDuplicates
    documents: PageLimits
    scores: dict[str, Bounds] = Field(default={})


class PageWriteSettings(Redacting, Blurring):
    """The settings of the stage web/interleaved, which writes the pieces of the kept pages as documents."""

    source: Source
