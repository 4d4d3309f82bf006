"""Checkpoints that were trained on given packs, or start from one that was, and their evaluations."""

from __future__ import annotations

from collections.abc import Collection
from dataclasses import dataclass
from typing import Literal

from nextscale.assets.home.locate import Place
from nextscale.assets.lineage.home import Home, input_folders
from nextscale.jobs.recipe import Recipe
from nextscale.jobs.train.checkpoint_files import files_by_step

TRAINING = "training/"


@dataclass(frozen=True)
class Checkpoint:
    """A trained stage.

    `link` says how it is related to what was asked for: it was trained on packs that hold it, or starts
    from a checkpoint that was.
    """

    asset: str
    folder: str
    packs: str
    """Folder of the packs it was trained on; none for reinforcement."""
    epochs: float
    """How many times its run went through the packs; below 1, it did not reach all of them."""
    before: tuple[str, ...]
    """Keys of the stages it starts from, nearest first."""
    evaluations: tuple[tuple[str, str], ...]
    """Key and folder of each evaluation."""
    link: Literal["packs", "start"] = "packs"
    stale: bool = False
    """Whether it belongs to an earlier recipe, or to earlier data."""
    finished: bool = True


def checkpoints_of(home: Home, recipe: Recipe, packs: Collection[str]) -> list[Checkpoint]:
    """Checkpoints that were trained on packs in these folders, and all that start from them."""
    reached: set[str] = set()
    found = []
    for place in home.made("training"):
        trained = any(folder in packs for folder in _packs_folders(place))
        if trained or reached & set(input_folders(place)):
            reached.add(place.folder)
            found.append(checkpoint(home, recipe, place, "packs" if trained else "start"))
    return found


def checkpoint(
    home: Home, recipe: Recipe, place: Place, link: Literal["packs", "start"] = "packs"
) -> Checkpoint:
    """Everything that is known about a trained stage."""
    packs = next(iter(_packs_folders(place)), "")
    by_folder = {one.folder: one for one in home.made("training")}
    before: list[str] = []
    start = place
    while earlier := [by_folder[folder] for folder in input_folders(start) if folder in by_folder]:
        start = earlier[0]
        before.append(start.asset.key)
    return Checkpoint(
        asset=place.asset.key,
        folder=place.folder,
        packs=packs,
        epochs=_epochs(home, home.stale.get(place.folder, recipe), place),
        before=tuple(before),
        evaluations=tuple((one.asset.key, one.folder) for one in home.reading("evaluation", [place.folder])),
        link=link,
        stale=place.folder in home.stale,
        finished=place.manifest is not None,
    )


def _epochs(home: Home, recipe: Recipe | None, place: Place) -> float:
    """From the manifest, which counts packs: they may have been removed. Without a recipe, at most 1."""
    stage = recipe.stages.get(place.asset.key.removeprefix(TRAINING)) if recipe else None
    if place.manifest is None:  # up to its newest checkpoint
        packs = [one.manifest for one in home.made("packing") if one.folder in _packs_folders(place)]
        total: int = packs[0].metadata["packs"] if packs and packs[0] else 0
        return (
            max(files_by_step(place.folder), default=0) * stage.packs_per_step / total
            if stage and total
            else 0.0
        )
    counts = place.manifest.counts
    if not counts.total or not _packs_folders(place):
        return 0.0
    read: int = place.manifest.metadata["steps"] * stage.packs_per_step if stage else counts.kept
    return read / counts.total


def _packs_folders(place: Place) -> list[str]:
    """The folder of a training's packs, or all that it may be if that was not recorded.

    None for reinforcement, which learns from its own pictures.
    """
    return place.upstream.get(f"packs/{place.asset.key.removeprefix(TRAINING)}", [])
