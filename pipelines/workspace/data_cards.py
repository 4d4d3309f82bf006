"""The data cards of a home: those that its jobs wrote, or else the same from its stored outputs."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Mapping, Sequence
from typing import TYPE_CHECKING

from nextscale.assets.compat.legacy_outputs import is_stand_in
from nextscale.assets.data_cards import card_asset
from nextscale.assets.graph import job_assets
from nextscale.assets.home.forgotten import read_forgotten
from nextscale.assets.home.history.origins import find_origin
from nextscale.assets.home.locate import Place
from nextscale.assets.home.project import Project
from nextscale.infra import storage
from nextscale.jobs.data_cards.settings import CardSettings
from nextscale.jobs.recipe import Recipe
from nextscale.pipelines.workspace.stored_model import StoredModel

if TYPE_CHECKING:
    from nextscale.jobs.data_cards.card import DataCard


def cards_of(model: StoredModel) -> list[DataCard]:
    """A card for each training of a model that read packs, in order, unless its recipe was never recorded."""
    project, places = model.workspace.project(), model.workspace.places()
    forgotten = read_forgotten(project.home).values()
    cards = []
    for training in model.trainings():
        packs, recipe = training.place.upstream.get(f"packs/{training.stage}"), training.stored.recipe
        if packs and recipe:
            since = sum(training.place.folder in one.checkpoints for one in forgotten)
            card = card_of(project, places, recipe, training.stage, packs[0])
            cards.append(card.model_copy(update={"forgotten_since": since}))
    return cards


def card_of(project: Project, places: Sequence[Place], recipe: Recipe, stage: str, packs: str) -> DataCard:
    """The card of some packs, which may be stale or removed.

    Args:
        places: those of the project's current recipe.
        recipe: the one that the packs were made with.
        packs: their folder.
    """
    from nextscale.jobs.data_cards.card import make_card, read_card

    asset = card_asset(recipe, stage, job_assets(recipe))
    for place in places:
        if place.asset.key == asset.key and place.manifest and [packs] in place.upstream.values():
            return read_card(place.folder)
    settings = asset.settings(recipe, None)
    assert isinstance(settings, CardSettings)
    return make_card(settings, _inputs(project, places, asset.inputs, {f"packs/{stage}": [packs]}))


def _inputs(
    project: Project, places: Sequence[Place], keys: Collection[str], start: Mapping[str, Sequence[str]]
) -> dict[str, list[str]]:
    """The finished folders of some assets, found by going back from others."""
    current = {place.folder: place for place in places if not is_stand_in(place)}
    found, seen = defaultdict[str, list[str]](list), set[str]()
    waiting = [folder for folders in start.values() for folder in folders]
    while waiting:
        if (folder := waiting.pop()) in seen:
            continue
        seen.add(folder)
        if manifest := project.find_manifest(folder):
            found[manifest.asset].append(folder)
        upstream = current[folder].upstream if folder in current else _recorded(project, folder)
        waiting += [one for key, folders in upstream.items() if key in keys for one in folders]
    return {key: sorted(folders) for key, folders in found.items()}


def _recorded(project: Project, folder: str) -> dict[str, list[str]]:
    origin = find_origin(project, folder)
    inputs = origin.inputs if origin else {}
    return {key: [storage.join(project.home, one) for one in some] for key, some in inputs.items()}
