"""This module computes at which steps a training read which packs.

The loader chooses the packs of a step from the seed and the step's number alone, whatever the number of
workers. A resumed or continued training therefore reads what an uninterrupted training reads. With
`resume_from`, the steps up to the resumed checkpoint belong to the earlier training.

Shapes: P packs.
"""

from __future__ import annotations

from array import array
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from itertools import islice

import numpy as np
import numpy.typing as npt

from nextscale.assets.home.locate import Place
from nextscale.assets.lineage.home import files
from nextscale.assets.pack.packing import PACKS
from nextscale.infra.files import storage
from nextscale.infra.outputs.manifest import find_manifest, read_table
from nextscale.jobs.common.training.checkpoints.files import files_by_step, is_finished
from nextscale.jobs.recipe import Recipe
from nextscale.jobs.train.pack_shuffle import (
    POSITIONS,
    count_begun_epochs,
    find_first_position,
    shuffle_packs,
)


@dataclass(frozen=True)
class Reading:
    """The values that determine which packs a training read at each step."""

    numbers: Sequence[int]
    """The numbers of the training packs, in stored order. Forgetting can leave gaps."""
    packs_per_step: int
    steps: int
    seed: int
    resumed_steps: int = 0
    first_position: int = 0
    """The number of positions in the sequence of all epochs that earlier stages have read."""

    def find_steps(self, numbers: Sequence[int]) -> list[int]:
        """Return the step, counted from 1, of each time that the training read one of the given packs.

        A pack that is given twice, because it holds two copies of a document, counts twice.
        """
        copies_P = np.bincount(np.searchsorted(self.numbers, numbers), minlength=len(self.numbers))
        steps: list[int] = []
        for start, order_P in self._iter_epochs() if numbers else ():
            positions = np.repeat(np.arange(start, start + len(order_P)), copies_P[order_P])
            steps += (positions // self.packs_per_step + self.resumed_steps + 1).tolist()
        return steps

    def count_reads(self) -> npt.NDArray[np.int64]:
        """Return how often the training read each pack, indexed by the pack's number."""
        counts, numbers_P = np.zeros(max(self.numbers) + 1, np.int64), np.asarray(self.numbers)
        for _, order_P in self._iter_epochs():
            counts[numbers_P[order_P]] += 1
        return counts

    def list_read_packs(self) -> list[int]:
        """Return the numbers of the packs that the training read at least once."""
        # The first epoch may be only the rest of one, so the second can add packs.
        orders = [order_P for _, order_P in islice(self._iter_epochs(), 2)]
        return [self.numbers[at] for at in np.unique(np.concatenate(orders)).tolist()] if orders else []

    def _iter_epochs(self) -> Iterator[tuple[int, npt.NDArray[np.int64]]]:
        """Yield the number of packs that were read before each epoch, and the indices that it read."""
        total, packs = (self.steps - self.resumed_steps) * self.packs_per_step, len(self.numbers)
        first, skipped = divmod(self.first_position, packs)
        first += count_begun_epochs(packs, self.packs_per_step, self.resumed_steps)
        for epoch, start in enumerate(range(-skipped, total if total > 0 else -skipped, packs), first):
            yield max(0, start), shuffle_packs(packs, self.seed, epoch)[max(0, -start) : total - start]


def find_reading(training: Place, recipe: Recipe | None, packs: Place | None) -> Reading | None:
    """Return how a training read its packs, or None if the home's records do not settle that.

    An unfinished training counts up to its newest checkpoint.

    Args:
        recipe: the recipe of the training, if it is known.
        packs: the training's packs, if they are known and still exist.
    """
    stage = recipe.stages.get(training.asset.key.partition("/")[2]) if recipe else None
    if not (recipe and stage and packs and packs.manifest):
        return None
    if training.is_adopted or packs.is_adopted:
        return None
    tables = (read_table(storage.join(packs.folder, path), ["pack"]) for path in files(packs, PACKS))
    numbers = array("i", (number for table in tables for number in table["pack"].to_pylist()))
    steps = (
        training.manifest.metadata.get("steps")
        if training.manifest
        else max(list_saved_steps(training), default=0)
    )
    if not numbers or steps is None:
        return None
    first = _find_first_position(training, len(numbers)) if stage.readings and not stage.resume_from else 0
    if first is None:
        return None
    return Reading(numbers, stage.packs_per_step, steps, recipe.training_seed, stage.resumed_steps, first)


def _find_first_position(training: Place, packs: int) -> int | None:
    """Return where a training with `readings` began in the order of its packs, or None if that is unknown."""
    if training.manifest:
        return int(training.manifest.metadata[POSITIONS]["first"])
    earlier = [one for key, some in training.upstream.items() if key.startswith("training/") for one in some]
    if not earlier:
        return 0
    previous = find_manifest(earlier[0])
    return find_first_position(packs, previous.metadata) if previous else None


def list_saved_steps(training: Place) -> list[int]:
    """Return the steps of a training's complete checkpoints, in order."""
    found = files_by_step(training.folder).items()
    return [step for step, names in found if is_finished(training.folder, step, names)]
