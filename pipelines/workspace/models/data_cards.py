"""Find the data cards of a home's models.

A card is read from the output of its asset if that exists. Otherwise it is rebuilt from the stored outputs.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Collection, Mapping, Sequence
from typing import TYPE_CHECKING

from nextscale.assets.graph import job_assets
from nextscale.assets.home.forgotten import read_forgotten
from nextscale.assets.home.history.origins import find_origin
from nextscale.assets.home.locate import Place
from nextscale.assets.home.project import Project
from nextscale.assets.pack.data_cards import card_asset
from nextscale.infra.files import storage
from nextscale.jobs.pack.data_cards.settings import CardSettings
from nextscale.jobs.recipe import Recipe
from nextscale.pipelines.workspace.models.stored_model import StoredModel

if TYPE_CHECKING:
    from nextscale.jobs.pack.data_cards.card import DataCard


def cards_of(model: StoredModel) -> list[DataCard]:
    """Return a data card for each training stage that produced a model, in training order.

    Stages that read no packs, or whose recipe was never recorded, are skipped.
    """
    project, places = model.workspace.project(), model.workspace.places()
    forgotten = read_forgotten(project.home).values()
    cards = []
    for training in (phase for one in model.trainings() for phase in one.phases()):
        packs, recipe = training.place.upstream.get(f"packs/{training.stage}"), training.stored.recipe
        if packs and recipe:
            since = sum(training.place.folder in one.checkpoints for one in forgotten)
            card = card_of(project, places, recipe, training.stage, packs[0])
            cards.append(card.model_copy(update={"forgotten_since": since}))
    return cards


def card_of(project: Project, places: Sequence[Place], recipe: Recipe, stage: str, packs: str) -> DataCard:
    """Read or rebuild the data card of a stage's packs, even if the packs are stale or were removed.

    Args:
        places: the output locations of the project's current recipe.
        recipe: the recipe that the packs were built with.
        packs: the output folder of the packs.
    """
    from nextscale.jobs.pack.data_cards.card import make_card, read_card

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
    """Walk upstream from the folders in `start`, and return the finished output folders by asset key.

    Only inputs whose asset is in `keys` are followed.
    """
    current = {place.folder: place for place in places if not place.is_borrowed}
    found, seen = defaultdict[str, list[str]](list), set[str]()
    waiting = [folder for folders in start.values() for folder in folders]
    while waiting:
        if (folder := waiting.pop()) in seen:
            continue
        seen.add(folder)
        if manifest := project.find_manifest(folder):
            found[manifest.asset].append(folder)
        upstream = current[folder].upstream if folder in current else _read_recorded_inputs(project, folder)
        waiting += [one for key, folders in upstream.items() if key in keys for one in folders]
    return {key: sorted(folders) for key, folders in found.items()}


def _read_recorded_inputs(project: Project, folder: str) -> dict[str, list[str]]:
    origin = find_origin(project, folder)
    inputs = origin.inputs if origin else {}
    return {key: [storage.join(project.home, one) for one in some] for key, some in inputs.items()}
