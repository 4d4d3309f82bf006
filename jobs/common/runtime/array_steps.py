"""Let workers compute the parts of a large intermediate array, for a job that decides on a whole drop."""

from __future__ import annotations

import hashlib
import io
import math
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import partial
from typing import Any, TypeVar

import numpy as np
import numpy.typing as npt

from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.hardware.gpu_presence import may_have_gpu
from nextscale.infra.job import JobSpec, Resources
from nextscale.infra.outputs.catalogue import Counts
from nextscale.infra.outputs.manifest import Output, Receipt
from nextscale.infra.reporter import Reporter, SilentReporter

Part = TypeVar("Part")
Array = npt.NDArray[Any]

UNIT_ROWS = 4096
"""The number of rows of a work unit, which takes a few seconds."""


@dataclass
class ArraySteps:
    """A runner for the steps of one job, which keeps each finished unit in the folder `scratch`.

    Without `scratch`, everything runs in this process. Steps without keys are numbered in the order of their
    calls, so a job that resumes must make the same calls.
    """

    report: Reporter = field(default_factory=SilentReporter)
    scratch: str | None = None
    resources: Resources = field(default_factory=Resources)
    cache: str | None = None
    """The folder in which the job may keep results for later jobs on the same drop."""
    device: str | None = None
    """The device on which torch searches for neighbours in this process, in place of the workers."""
    _numbered: int = field(default=0, init=False)

    def compute(
        self,
        function: Callable[[Part], Array],
        take: Callable[[slice], Part],
        rows: int,
        noun: str,
        cost: int = 1,
        max_units: int | None = None,
        keys: Sequence[bytes] = (),
    ) -> Array:
        """Apply a function to consecutive ranges of `rows` rows, and concatenate the results.

        A single range is computed in this process.

        Args:
            function: a pure function. The workers of a machine share the arrays that it refers to.
            take: a function that returns the argument of `function` for a range. It runs in this process.
            noun: the name of the rows in progress reports.
            cost: the factor by which ranges are shorter than `UNIT_ROWS`, for rows that take long.
            max_units: the most ranges, for a function that takes less time per row in a longer range.
            keys: a hash of each row's input. A step needs them if a cache decides which rows it has.
        """
        size = max(1, UNIT_ROWS // cost, math.ceil(rows / (max_units or math.inf)))
        spans = [slice(at, min(at + size, rows)) for at in range(0, max(rows, 1), size)]
        if self.scratch is None or len(spans) == 1:
            return np.concatenate([function(take(span)) for span in spans])
        from nextscale.jobs.common.runtime.units import Unit, run_units  # `forget` needs no Ray.

        self._numbered += not keys
        name = hashlib.sha256(b"".join(keys)).hexdigest()[:32] if keys else self._numbered
        # Raise the version if a step's rows or results change, or an interrupted job would reuse old ones.
        output = Output(storage.join(self.scratch, f"v6-{name}-{rows}"))
        units = [Unit(f"{one.start}-{one.stop}", take(one), one.stop - one.start) for one in spans]
        work = partial(_publish_part, function, output)
        receipts = run_units(output, units, work, self.report, self.resources, noun=noun)
        parts = zip(
            units, storage._concurrently(partial(_read_part, output), receipts, output.uri), strict=True
        )
        return np.concatenate([function(unit.payload) if part is None else part for unit, part in parts])


@contextmanager
def open_array_steps(spec: JobSpec[Any], report: Reporter) -> Iterator[ArraySteps]:
    """Yield a runner that uses a job's workers, and remove its files once the block has succeeded.

    Raises:
        UserError: the recipe asks for a search on a GPU, and this machine has none.
    """
    if spec.inference.search_on_gpu and not may_have_gpu():
        raise UserError("this machine has no GPU", "inference.search_on_gpu", "Set it to false")
    scratch = storage.join(spec.output, "steps")
    resources = Resources(workers=spec.resources.workers, stage=spec.resources.stage)
    cache = spec.cache and spec.partition and storage.join(spec.cache, "drops-1", spec.partition)
    yield ArraySteps(report, scratch, resources, cache, "cuda" if spec.inference.search_on_gpu else None)
    storage.remove(scratch)


def _publish_part(function: Callable[[Any], Array], output: Output, unit: Any) -> Receipt:
    file = io.BytesIO()
    np.save(file, function(unit.payload), allow_pickle=False)
    entry = output.publish(f"{unit.name}.npy", file.getvalue())
    return Receipt(unit=unit.name, files=(entry,), counts=Counts())


def _read_part(output: Output, receipt: Receipt) -> Array | None:
    """Read a unit's array. Return None if it is damaged or gone, as after a kill during the removal."""
    (entry,) = receipt.files
    data = storage.find_bytes(storage.join(output.uri, entry.path)) or b""
    return np.load(io.BytesIO(data)) if hashlib.sha256(data).hexdigest() == entry.sha256 else None
