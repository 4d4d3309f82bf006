"""A data card as values: what the recipe says, and what the stage's outputs count."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from nextscale.infra import storage
from nextscale.infra.catalogue import Counts
from nextscale.infra.manifest import read_manifest
from nextscale.infra.section import Section
from nextscale.jobs.data_cards.contents import Licensed, Packed, count_contents
from nextscale.jobs.data_cards.settings import CardSettings

JSON = "data/card.json"


class DataCard(Section):
    """It has only counts and settings: no text, image, name or id of a record."""

    recipe: CardSettings
    counts: dict[str, Counts]
    """Of each step whose outputs are in the home, over all drops and levels that the stage reads."""
    portions: list[Packed]
    licences: list[Licensed]
    """Both are empty if the packs were removed."""
    forgotten_since: int = 0
    """In an export: documents that the model was trained on, and that the home has forgotten since."""


def make_card(settings: CardSettings, inputs: Mapping[str, Sequence[str]]) -> DataCard:
    """The card of a stage, from the finished folders of its inputs by asset; any of them may be missing."""
    counts = {
        step.key: sum((read_manifest(folder).counts for folder in inputs[step.key]), Counts())
        for step in settings.steps
        if inputs.get(step.key)
    }
    packs = inputs.get(f"packs/{settings.stage}")
    portions, licences = count_contents(settings, packs[0], inputs) if packs else ([], [])
    return DataCard(recipe=settings, counts=counts, portions=portions, licences=licences)


def read_card(folder: str) -> DataCard:
    """The card in a finished `cards/<stage>`."""
    return DataCard.model_validate_json(storage.read_bytes(storage.join(folder, JSON)))
