from typing import Annotated

from pydantic import Field

from nextscale.infra.config.section import Section
from nextscale.jobs.curate.faces.settings import Blurring
from nextscale.jobs.curate.redaction.settings import Redacting
from nextscale.jobs.curate.scores.settings import Bounds, Scores, scores_of
from nextscale.jobs.ingest.sources.settings import Source


class ComicFilters(Section):
    min_panels: int = 1
    max_bytes: int = 1 << 20


class ComicCuration(Section):
    """Comics."""

    filters: ComicFilters = ComicFilters()
    scores: Annotated[Scores, scores_of("comic")] = Field(default={})


CURATION = ComicCuration()


class MeasureComics(Section):
    source: Source
    max_bytes: int


class WriteComics(Blurring, Redacting):
    source: Source
    filters: ComicFilters
    scores: dict[str, Bounds]
