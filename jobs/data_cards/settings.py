"""What a data card tells of the recipe. It is meant to be published, so it has no paths and no secrets."""

from __future__ import annotations

from pydantic import Field

from nextscale.infra.section import Section

MARKDOWN = "data/card.md"


class SourcePart(Section):
    """A source, or a part of a mix."""

    family: str
    part: str
    """Empty if the source is no mix."""
    kind: str
    origin: str
    """A dataset on Hugging Face or a plug-in by name; otherwise only the kind of place."""


class Filter(Section):
    """A threshold, with the reason that it gives to the records that it rejects."""

    reason: str
    measure: str
    limit: str


class Step(Section):
    """An asset that the records of the stage pass through."""

    key: str
    description: str
    filters: list[Filter]
    settings: dict[str, str]
    """Its other settings, by dotted key."""


class CardSettings(Section):
    """cards/<stage>, inputs packs/<stage>, every step before it, and the scores of licences."""

    stage: str
    drops: list[str] | None
    portions: dict[str, str]
    """What each portion of the mixture selects, in words."""
    sources: list[SourcePart]
    steps: list[Step]
    """Inputs first."""
    licensed_by: dict[str, str]
    """For each asset with the documents of a drop, the one that has the licences of their records."""
    named_licences: list[str] = Field(default=[])
    """Those that the recipe declares or allows."""
    redaction: str | None
    """What is replaced, in words."""
    benchmarks: dict[str, list[str]]
    """For each family, the benchmarks whose items it is kept free of."""
    forgotten: int
    """The number of ids that the home has forgotten."""
    credits: list[str]
