"""Build and read a data card, which combines the recipe's settings with counts from a stage's outputs."""

from __future__ import annotations

from collections.abc import Mapping, Sequence

from pydantic import Field

from nextscale.infra.config.section import Section
from nextscale.infra.files import storage
from nextscale.infra.outputs.catalogue import Counts
from nextscale.infra.outputs.manifest import read_manifest
from nextscale.jobs.curate.corrections.settings import REJECTED_BY_USER
from nextscale.jobs.pack.data_cards.contents import Licensed, Packed, count_contents
from nextscale.jobs.pack.data_cards.settings import CardSettings

JSON = "data/card.json"


class DataCard(Section):
    """The contents of a stage's data card: counts and settings, but no record's text, image, name or id."""

    recipe: CardSettings
    counts: dict[str, Counts]
    """The kept, rejected and errored counts of each upstream asset whose outputs still exist, by asset key.

    They are summed over all drops and levels that the stage reads.
    """
    portions: list[Packed]
    licences: list[Licensed]
    """The document counts by source and licence. Like `portions`, it is empty if the packs were deleted."""
    corrections: dict[str, dict[str, int]] = Field(default={}, exclude_if=lambda found: not found)
    """The numbers of documents that users have `rejected`, `restored` and given other texts, by asset key."""
    forgotten_since: int = 0
    """The number of training documents that were forgotten (taken down) after training. Only exports set it.
    """


def make_card(settings: CardSettings, inputs: Mapping[str, Sequence[str]]) -> DataCard:
    """Build a stage's data card from the finished output folders of its inputs, which are given by asset key.

    Any of the inputs may be missing.
    """
    counts = {
        step.key: sum((read_manifest(folder).counts for folder in inputs[step.key]), Counts())
        for step in settings.steps
        if inputs.get(step.key)
    }
    packs = inputs.get(f"packs/{settings.stage}")
    portions, licences = count_contents(settings, packs[0], inputs) if packs else ([], [])
    corrections = {
        key: {"rejected": own.rejected.get(REJECTED_BY_USER, 0)}
        | {
            name: sum(read_manifest(folder).metadata[name] for folder in inputs[key])
            for name in ("restored", "texts_changed")
        }
        for key, own in counts.items()
        if key.partition("/")[2].startswith("corrected")
    }
    return DataCard(
        recipe=settings, counts=counts, portions=portions, licences=licences, corrections=corrections
    )


def read_card(folder: str) -> DataCard:
    """Read the data card from the output folder of a finished `cards/<stage>`."""
    return DataCard.model_validate_json(storage.read_bytes(storage.join(folder, JSON)))
