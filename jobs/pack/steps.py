"""What all packing steps have in common, and how their units are run."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any, TypeVar

import numpy as np

from nextscale.infra.catalogue import Counts
from nextscale.infra.job import Resources
from nextscale.infra.manifest import FileEntry, Output, Receipt
from nextscale.infra.reporter import Reporter
from nextscale.jobs.pack.records import Cost, Ints, Keys, make_salt, shuffle_keys
from nextscale.jobs.runtime.units import Unit, run_units

P = TypeVar("P")


@dataclass(frozen=True)
class Context:
    """What every unit of a packing receives."""

    output: Output
    seed: int
    max_tokens: int
    """Token cap of a pack."""
    cost: Cost
    windows: int
    """Number of shares into which documents are divided, each planned independently."""
    scatters: int
    """Number of files that the first step writes."""
    splits: int
    """Number of groups of token files whose rows are moved together."""
    portions: tuple[str, ...]
    """The names of the mixture's portions, in order."""
    dialogue: str | None = None
    """The text tokenizer whose markers make documents dialogues; None packs them as they are."""

    def window_of(self, ids: Keys) -> Ints:
        """The window of each document: equal ranges of its shuffle key."""
        key = shuffle_keys(ids, make_salt(self.seed, "windows"))
        return (((key >> np.uint64(32)) * np.uint64(self.windows)) >> np.uint64(32)).astype(np.int64)

    def cut_keys(self, ids: Keys) -> Keys:
        """Keys for the order in which a family's documents are used, independent of their order in packs."""
        return shuffle_keys(ids, make_salt(self.seed, "mixture"))


class Steps:
    """Runs the steps of a packing, one after another."""

    def __init__(self, output: Output, report: Reporter, resources: Resources) -> None:
        self._output, self._report, self._resources = output, report, resources

    def do(self, step: str, tasks: Sequence[P], work: Callable[[Unit[P]], Receipt]) -> list[Receipt]:
        """Run the units of a step that have no receipt; return all receipts in order.

        A single unit runs in this process: a worker would do the same, but has to start first.
        """
        units = [Unit(unit_name(step, number), task) for number, task in enumerate(tasks)]
        if len(units) != 1:
            noun = f"units of {step}"
            return run_units(self._output, units, work, self._report, self._resources, noun=noun)
        (unit,) = units
        self._report.progress(0, 1, f"units of {step}")
        return [self._output.receipts().get(unit.name) or self._output.finish_unit(work(unit))]


def unit_name(step: str, number: int) -> str:
    """The name of a unit, and of the file it writes."""
    return f"{step}-{number:05d}"


def receipt(unit: str, *files: FileEntry, counts: Counts | None = None, **metadata: Any) -> Receipt:
    """The receipt of a unit; intermediate files are not listed, because they do not last."""
    return Receipt(unit=unit, files=files, counts=counts or Counts(), metadata=metadata)
