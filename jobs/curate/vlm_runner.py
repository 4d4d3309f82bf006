"""Run the work units of a curation stage that queries a vision-language model (VLM).

A stage subclasses `VlmWorker`, which turns a unit's records into questions and the replies into rows. Its job
calls `run_vlm_units`, which starts the workers and collects their rows, files and usage.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from functools import cached_property
from typing import Any, ClassVar

import pyarrow as pa

from nextscale.infra.config.inference import Inference
from nextscale.infra.job import JobSpec
from nextscale.infra.outputs.catalogue import Counts, count_rows
from nextscale.infra.outputs.manifest import FileEntry, Output, Receipt
from nextscale.infra.reporter import Reporter
from nextscale.jobs.common.runtime.units import Unit, run_units
from nextscale.jobs.common.vlm.open import open_vlm
from nextscale.jobs.common.vlm.question import Vlm
from nextscale.jobs.common.vlm.settings import Asked, VlmSettings
from nextscale.jobs.common.vlm.sight_test import require_sight
from nextscale.jobs.common.vlm.transcript import Transcript
from nextscale.jobs.common.vlm.usage import Usage, merge_usage
from nextscale.jobs.common.vlm.worker_count import count_worker_bytes, limit_workers_to_memory
from nextscale.jobs.curate.catalogue import read_parts
from nextscale.jobs.curate.sharing import open_output
from nextscale.jobs.curate.texts.findings import extend_schema


@dataclass(frozen=True)
class UnitResult:
    """The result of one work unit, apart from its transcript."""

    rows: pa.Table
    """One row for each of the unit's records."""
    files: Sequence[FileEntry]
    """The files that the unit has published. One of them holds `rows`."""
    counters: Mapping[str, int] = field(default_factory=dict)
    """Further counts, which are summed over the stage's units."""


@dataclass(frozen=True)
class StageResult:
    """The combined results of all work units of a stage, with the VLM's total usage."""

    rows: pa.Table
    files: list[FileEntry]
    counters: Counter[str]
    usage: dict[str, Any]


class VlmWorker[Payload](ABC):
    """The base class of workers that query a VLM. A worker keeps its connection from one unit to the next."""

    schema: ClassVar[pa.Schema]
    """The schema of the rows that the worker publishes."""

    def __init__(
        self, output: Output, vlm: VlmSettings, cache: str | None, inference: Inference | None = None
    ) -> None:
        self._output, self._model = output, vlm
        self._cache, self._inference, self._is_tested = cache, inference, False

    @cached_property
    def _vlm(self) -> Vlm:
        """The VLM, which is opened on first use, because a local one imports torch and transformers."""
        return open_vlm(self._model, self._cache, self._inference)

    def _test_sight(self, by_default: bool) -> None:
        """Run `require_sight` once per worker, if `vlm.test_sight` or else `by_default` asks for it."""
        model = self._model
        if isinstance(model, Asked) and not self._is_tested:
            if by_default if model.test_sight is None else model.test_sight:
                require_sight(self._vlm, model, self._cache)
            self._is_tested = True

    @abstractmethod
    def process_unit(self, unit: Unit[Payload], transcript: Transcript) -> UnitResult:
        """Query the VLM through `transcript` about a unit's records, and publish the results."""

    def __call__(self, unit: Unit[Payload]) -> Receipt:
        """Process a unit, publish the VLM's raw replies, and return the unit's receipt."""
        transcript = Transcript(self._output, unit.name)
        result = self.process_unit(unit, transcript)
        has_outcomes = "status" in result.rows.column_names
        return Receipt(
            unit=unit.name,
            files=(*result.files, *transcript.publish()),
            counts=count_rows(result.rows) if has_outcomes else Counts(total=unit.size, kept=unit.size),
            metadata={**transcript.usage, **result.counters},
        )


def run_vlm_units[Payload](
    spec: JobSpec[Any],
    report: Reporter,
    units: Sequence[Unit[Payload]],
    worker: type[VlmWorker[Payload]],
    arguments: tuple[Any, ...],
    models: Sequence[VlmSettings],
    noun: str,
    asked: int | None = None,
) -> StageResult:
    """Run a stage's unfinished units, on as many workers as the VLM's memory allows.

    Args:
        arguments: the arguments of the worker's constructor that follow the output.
        models: the VLMs that each worker loads or connects to.
        noun: the name of the records in progress reports.
        asked: the number of records that are sent to the VLM. The default is all records of the units.

    Raises:
        UserError: a model is not available.
    """
    output, records = open_output(spec, report), sum(unit.size for unit in units) if asked is None else asked
    resources = (
        limit_workers_to_memory(spec.resources, *models, records=records) if records else spec.resources
    )
    receipts = run_units(
        output,
        units,
        worker,
        report,
        resources,
        arguments=(output, *arguments),
        noun=noun,
        worker_bytes=count_worker_bytes(*models) if records else 0,
    )
    files = [file for receipt in receipts for file in receipt.files]
    usages, counters = [], Counter[str]()
    for receipt in receipts:
        # A stored receipt may have the usage below one of these two keys.
        values = receipt.metadata.get("vlm") or receipt.metadata.get("usage") or receipt.metadata
        usages.append({name: value for name, value in values.items() if name in Usage.model_fields})
        counters.update({name: value for name, value in values.items() if name not in Usage.model_fields})
    rows = read_parts(spec.output, files, extend_schema(worker.schema, bool(files)))
    return StageResult(rows, files, counters, merge_usage(usages))
