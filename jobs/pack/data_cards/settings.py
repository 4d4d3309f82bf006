"""Define the summary of the recipe that a data card shows.

A card is meant to be published, so the summary contains no paths and no secrets.
"""

from __future__ import annotations

from typing import Annotated

from pydantic import AfterValidator, Field

from nextscale.infra.config.section import Section
from nextscale.infra.system.url_secrets import remove_url_secrets

MARKDOWN = "data/card.md"


class SourcePart(Section):
    """A data card's entry for one source, or for one part of a mix of sources."""

    family: str
    part: str
    """The part's name, or "" if the source is not a mix."""
    kind: str
    origin: str
    """The name of the Hugging Face dataset or plug-in. For other sources, only the type of location."""


class Filter(Section):
    """A data card's entry for one filter: its rejection reason, the measure that it tests, and its limit."""

    reason: str
    measure: str
    limit: str


class Step(Section):
    """A data card's entry for one upstream asset that the stage's records pass through."""

    key: str
    description: str
    filters: list[Filter]
    settings: dict[str, str]
    """The asset's settings other than its filters, by dotted key."""


class CardSettings(Section):
    """Settings of the job `cards/<stage>`: the recipe's description of one training stage's data.

    The job's inputs are `packs/<stage>`, every asset upstream of it, and the licence scores.
    """

    stage: str
    drops: list[str] | None
    portions: dict[str, str]
    """A description of the documents that each portion of the mixture selects, by portion name."""
    sources: list[SourcePart]
    steps: list[Step]
    """The assets that the stage's records pass through, upstream assets first."""
    licensed_by: dict[str, str]
    """A map from each asset of documents to the asset whose catalogue has their records' licences, by key."""
    named_licences: list[str] = Field(default=[])
    """The licences that the recipe declares or allows, which the card may therefore name."""
    redaction: str | None
    """A description of the personal data that is redacted, or None if there is no redaction."""
    benchmarks: dict[str, list[str]]
    """The benchmarks against which each family's data is decontaminated."""
    forgotten: int
    """The number of record and document ids that the project has forgotten (excluded on request)."""
    credits: list[Annotated[str, AfterValidator(remove_url_secrets)]]
