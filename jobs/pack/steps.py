"""Define the context that all packing steps share, and run the work units of each step."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from string import digits
from typing import Any, TypeVar

import numpy as np

from nextscale.infra.job import Resources
from nextscale.infra.outputs.catalogue import Counts
from nextscale.infra.outputs.manifest import FileEntry, Output, Receipt
from nextscale.infra.reporter import Reporter
from nextscale.jobs.common.runtime.units import Unit, run_units
from nextscale.jobs.pack.records import Cost, Ints, Keys, make_salt, shuffle_keys

P = TypeVar("P")


@dataclass(frozen=True)
class Context:
    """The shared parameters of a packing, which every work unit receives."""

    output: Output
    seed: int
    max_tokens: int
    """The maximum number of tokens in a pack."""
    cost: Cost
    windows: int
    """The number of windows: random subsets of the documents, each of which is planned independently."""
    scatters: int
    """The number of work units, and thus of files, in the step that divides documents into random subsets."""
    splits: int
    """The number of work units of the split step, each of which handles one group of token files."""
    portions: tuple[str, ...]
    """The names of the data subsets (portions) in the stage's mixture, in order."""
    dialogue: str | None = None
    """The text tokenizer whose chat markers turn documents into dialogues, or None to pack them unchanged."""
    subset: str = ""
    """A name that selects another order of the cut keys, so that stages can pack independent subsets."""

    def window_of(self, ids: Keys) -> Ints:
        """Return the index of the random subset (window) that each document falls in, by hashing its id."""
        key = shuffle_keys(ids, make_salt(self.seed, "windows"))
        return (((key >> np.uint64(32)) * np.uint64(self.windows)) >> np.uint64(32)).astype(np.int64)

    def cut_keys(self, ids: Keys) -> Keys:
        """Return a hash of each document's id, which decides which documents are kept when subsampling.

        If only part of a data subset is needed, the documents with the lowest hashes (cut keys) are used.
        This order is independent of the order of the documents in packs.
        """
        return shuffle_keys(ids, make_salt(self.seed, f"mixture{self.subset}"))


class Steps:
    """A runner for the steps of a packing, which executes each step's work units."""

    def __init__(self, output: Output, report: Reporter, resources: Resources) -> None:
        self.output, self._report, self._resources = output, report, resources

    def do(self, step: str, tasks: Sequence[P], work: Callable[[Unit[P]], Receipt]) -> list[Receipt]:
        """Run one work unit per task, skipping finished units, and return all receipts in order.

        A single unit runs in this process, which saves the time to start a worker.
        """
        units = [Unit(unit_name(step, number), task) for number, task in enumerate(tasks)]
        # A number at the end of a step's name distinguishes layouts of its files, and means nothing to users.
        noun = f"units of {step.rstrip(digits)}"
        if len(units) != 1:
            return run_units(self.output, units, work, self._report, self._resources, noun=noun)
        (unit,) = units
        self._report.progress(0, 1, noun)
        return [self.output.receipts().get(unit.name) or self.output.finish_unit(work(unit))]


def unit_name(step: str, number: int) -> str:
    """Return the name of a step's work unit, such as `scatter-00003`, which also names the file it writes."""
    return f"{step}-{number:05d}"


def receipt(unit: str, *files: FileEntry, counts: Counts | None = None, **metadata: Any) -> Receipt:
    """Build the receipt of a packing work unit. Intermediate files are temporary, so they are not listed."""
    return Receipt(unit=unit, files=files, counts=counts or Counts(), metadata=metadata)
