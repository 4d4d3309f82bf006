"""This module finds the checkpoints that were trained on given packs, directly or in an earlier stage."""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Collection, Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Literal

from nextscale.assets.home.locate import Place
from nextscale.assets.lineage.home import LineageOutputs, input_folders
from nextscale.assets.lineage.match import Among, matching
from nextscale.assets.lineage.reads import find_reading, list_saved_steps
from nextscale.infra.files import storage
from nextscale.jobs.common.training.checkpoints.files import files_by_step
from nextscale.jobs.common.training.checkpoints.settings import BEST, steps_in
from nextscale.jobs.common.training.reporting.run_files import training_of
from nextscale.jobs.recipe import Recipe
from nextscale.jobs.reinforce.settings import CAPTIONED, USED_IMAGES

TRAINING = "training/"

Link = Literal["packs", "prompts", "start"]


@dataclass(frozen=True)
class Checkpoint:
    """The lineage of a trained stage: its packs, the stages before it, and its evaluations.

    `link` says how the checkpoint is related to the traced data. With `packs`, it was trained on packs that
    contain the data. With `start`, it starts from a checkpoint that was trained on them. With `prompts`, GRPO
    took a prompt from the image's caption, and may have compared its rollouts with the image.
    """

    asset: str
    folder: str
    packs: str
    """The folder of the packs that the stage was trained on. It is empty for reinforcement learning."""
    epochs: float
    """The number of passes that the training made over its packs. Below 1, it did not see all of them."""
    before: tuple[str, ...]
    """The asset keys of the training stages that this stage continues from, the nearest first."""
    evaluations: tuple[tuple[str, str], ...]
    """The asset key and the folder of each evaluation of the checkpoint."""
    link: Link = "packs"
    stale: bool = False
    """Whether the checkpoint belongs to an earlier recipe or to earlier data."""
    finished: bool = True
    reads: int | None = None
    """The number of times that this training read the traced document or pack. None if that is unknown."""
    first_step: int | None = None
    """The step, counted from 1, at which it first did."""
    reads_by_step: tuple[tuple[int, int], ...] = ()
    """The step of each of the training's stored checkpoints, with the number of reads up to that step."""
    inherited_reads: int | None = 0
    """The number of reads by the trainings that this one starts from, up to its start. None if unknown."""

    @property
    def saw(self) -> bool:
        """Whether the weights have learnt from the traced data, or may have."""
        return self.link == "prompts" or self.reads != 0 or self.inherited_reads != 0

    def describe_reads(self) -> str:
        """Describe the training's own reads, as in `read 6 times, first at step 212`."""
        if self.reads is None:
            return "unknown whether it was read"
        if not self.reads:
            return "packed, but never read"
        return f"read {format_times(self.reads)}, first at step {self.first_step:,}"

    def describe_inherited_reads(self) -> str:
        """Describe the reads of the base model, as in `its base model read it once`."""
        if self.inherited_reads is None:
            return "its base model may have read it"
        return (
            f"its base model read it {format_times(self.inherited_reads)}"
            if self.inherited_reads
            else "its base model had not read it"
        )


def format_times(count: int) -> str:
    """Format a number of times, as in `once` or `6 times`."""
    return "once" if count == 1 else f"{count:,} times"


def checkpoints_of(
    home: LineageOutputs,
    recipe: Recipe,
    packs: Collection[str] | Mapping[str, Sequence[int]],
    sample_id: int | None = None,
) -> list[Checkpoint]:
    """Return the checkpoints that were trained on the given pack folders, and all that continue from them.

    Args:
        packs: the folders. If each is mapped to the numbers of the packs that hold the traced data, the
            checkpoints say how often they read the data.
        sample_id: a curated image. The GRPO trainings that took a prompt from it are included.
    """
    found: dict[str, Checkpoint] = {}
    steps: dict[str, list[int] | None] = {}
    for place in home.made("training"):
        own_recipe = home.stale.get(place.folder, recipe)
        trained = [folder for folder in _packs_folders(place) if folder in packs]
        prompted = sample_id is not None and _has_prompt_from(place, sample_id)
        bases = [found[folder] for folder in input_folders(place) if folder in found]
        if not (trained or prompted or bases):
            continue
        own: list[int] | None = None if trained or prompted else []
        if trained == _packs_folders(place) and len(trained) == 1 and isinstance(packs, Mapping):
            stored = next((one for one in home.made("packing") if one.folder == trained[0]), None)
            reading = find_reading(place, own_recipe, stored)
            own = reading.find_steps(packs[trained[0]]) if reading else None
        steps[place.folder] = own
        inherited = [_count_inherited(place, own_recipe, base, steps[base.folder]) for base in bases]
        found[place.folder] = replace(
            checkpoint(home, recipe, place, "packs" if trained else "prompts" if prompted else "start"),
            reads=None if own is None else len(own),
            first_step=own[0] if own else None,
            reads_by_step=tuple((step, bisect_right(own, step)) for step in list_saved_steps(place))
            if own
            else (),
            inherited_reads=None if None in inherited else max(filter(None, inherited), default=0),
        )
    return list(found.values())


def _count_inherited(
    place: Place, recipe: Recipe | None, base: Checkpoint, steps: list[int] | None
) -> int | None:
    """Return how often a training's base had read the data when the training took its weights, or None.

    Args:
        steps: the steps at which the base read the data, or None if they are unknown.
    """
    if steps is None or base.inherited_reads is None:
        return None
    if not steps:
        return base.inherited_reads
    if recipe is None:
        return None
    if (stage := recipe.stages.get(place.asset.key.removeprefix(TRAINING))) and stage.resume_from:
        return base.inherited_reads + bisect_right(steps, stage.resumed_steps)
    start = recipe.training(place.asset.key.removeprefix(TRAINING)).start_from or ""
    started = training_of(start)[1] or steps_in(start.partition("@")[2])
    if started == (BEST,):  # The best step is chosen when the training starts, and is not recorded.
        return None
    return base.inherited_reads + bisect_right(steps, max(started, default=steps[-1]))


def _has_prompt_from(place: Place, sample_id: int) -> bool:
    """Return whether a training lists a curated image among the images behind its prompts."""
    uri = storage.join(place.folder, USED_IMAGES)
    if CAPTIONED not in place.upstream or not storage.exists(uri):
        return False
    return any(matching(uri, {"sample_id": Among([sample_id])}, ["sample_id"]))


def checkpoint(home: LineageOutputs, recipe: Recipe, place: Place, link: Link = "packs") -> Checkpoint:
    """Collect the lineage of a training's output: its packs, epochs, earlier stages and evaluations."""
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


def _epochs(home: LineageOutputs, recipe: Recipe | None, place: Place) -> float:
    """Return the number of passes that a training made over its packs.

    For a finished training, the number of packs comes from its own manifest, because the packs may have been
    removed. If the recipe is unknown, the result is at most 1.
    """
    stage = recipe.stages.get(place.asset.key.removeprefix(TRAINING)) if recipe else None
    if place.manifest is None:  # The training is unfinished, so count the steps up to its newest checkpoint.
        packs = [one.manifest for one in home.made("packing") if one.folder in _packs_folders(place)]
        total: int = packs[0].metadata["packs"] if packs and packs[0] else 0
        return (
            max(0, max(files_by_step(place.folder), default=0) - stage.resumed_steps)
            * stage.packs_per_step
            / total
            if stage and total
            else 0.0
        )
    counts = place.manifest.counts
    if not counts.total or not _packs_folders(place):
        return 0.0
    read: int = (
        (place.manifest.metadata["steps"] - stage.resumed_steps) * stage.packs_per_step
        if stage
        else counts.kept
    )
    return read / counts.total


def _packs_folders(place: Place) -> list[str]:
    """Return the folder of a training's packs as a list, or all candidate folders if it was not recorded.

    The list is empty for reinforcement learning, which trains on images that the model generates.
    """
    return place.upstream.get(f"packs/{place.asset.key.removeprefix(TRAINING)}", [])
