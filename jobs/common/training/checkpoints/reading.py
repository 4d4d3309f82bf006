"""Find, verify and read checkpoints. The `.pt` checkpoints of format 1 can be read too."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial, reduce

import pyarrow as pa
import pyarrow.parquet as pq
import torch
from torch import Tensor

from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.lazy import LazyMapping
from nextscale.infra.outputs.formats import NewerFormatError
from nextscale.infra.outputs.manifest import read_table
from nextscale.jobs.common.training.checkpoints.files import (
    PT_MARKER,
    Receipt,
    files_by_step,
    find_files,
    folder_of,
    is_finished,
    read_receipt,
)
from nextscale.jobs.common.training.checkpoints.merged_lora import as_merged
from nextscale.jobs.common.training.checkpoints.settings import BEST
from nextscale.jobs.common.training.checkpoints.tensor_shards import (
    open_tensors,
)
from nextscale.jobs.common.training.process_group import ALONE, SharedError, World
from nextscale.jobs.common.training.reporting.publish import METRICS, to_rows
from nextscale.jobs.common.training.reporting.run_files import measurements
from nextscale.model.exports.stored import read_many
from nextscale.model.transformer.config import TransformerConfig
from nextscale.model.transformer.network.lora import is_lora

JUDGED_BY = "loss/held_out"
"""The metric that selects the best checkpoint. The checkpoint with its lowest value is also kept."""

METRICS_FILE = "metrics.parquet"

WIDTH_SCALED = "config/width_scaled"
"""The name of a tensor whose presence says that a checkpoint's model has this option of its config."""


@dataclass(frozen=True)
class Saved:
    """The contents of a checkpoint: the metrics of all steps so far, and the saved tensors."""

    metrics: pa.Table
    tensors: Mapping[str, Tensor]
    """The saved tensors by name. Each tensor is read from storage when it is accessed."""


@dataclass(frozen=True)
class CheckpointRef:
    """A reference to one checkpoint of a run, with the receipts of all its processes.

    `receipts` is empty if the checkpoint is incomplete.
    """

    run: str
    step: int
    receipts: tuple[Receipt, ...]
    has_pt: bool
    """Whether the folder holds a complete checkpoint in format 1."""

    @property
    def is_finished(self) -> bool:
        """Whether the checkpoint is complete, in any format."""
        return bool(self.receipts) or self.has_pt

    @property
    def folder(self) -> str:
        """The folder of the checkpoint's files."""
        return folder_of(self.run, self.step)


def read_checkpoint(
    run: str,
    step: int,
    world: World = ALONE,
    config: TransformerConfig | None = None,
    start: Mapping[str, Tensor] | None = None,
) -> Saved:
    """Read a run's checkpoint of the given step. All processes of `world` must call this together.

    If the run resumed from another run that was identical so far, that run's checkpoints are found too.

    Args:
        run: the output folder of the training.
        step: the number of completed steps.
        world: this process and its peers.
        config: the transformer's configuration. It is needed only for an unfinished training whose
            checkpoints have format 1, which does not name its tensors.
        start: the weights that the run started from. They are needed only for an unfinished LoRA training,
            whose factors are merged into them.

    Raises:
        UserError: the checkpoint is missing or damaged, or a newer release wrote it.
    """
    place = world.on_first(lambda: _find_step(run, step))
    if place is None:
        kept = ", ".join(map(str, finished_steps(run)))
        fix = f"Checkpoints exist for steps {kept}" if kept else "None was kept"
        raise UserError(f"there is no checkpoint of step {step}", run, fix)
    saved = open_checkpoint(place, world, config)
    if saved is None:
        raise UserError("the checkpoint is damaged", place.folder, "Choose another step")
    return replace(saved, tensors=as_merged(saved.tensors, run, start))


def read_checkpoints(
    run: str,
    steps: Sequence[int],
    world: World = ALONE,
    config: TransformerConfig | None = None,
    start: Mapping[str, Tensor] | None = None,
) -> Saved:
    """Read a run's checkpoint of one step, or average the weights of its checkpoints of several steps.

    An average has no optimizer state.

    Raises:
        UserError: a checkpoint is missing or damaged.
    """
    steps = [world.on_first(partial(best_step, run)) if step == BEST else step for step in steps]
    found = [read_checkpoint(run, step, world, config, start) for step in steps]
    return found[0] if len(found) == 1 else Saved(found[-1].metrics, _mean([one.tensors for one in found]))


def read_resumed(run: str, step: int, world: World, config: TransformerConfig) -> Saved:
    """Read another run's checkpoint to go on from it with other data. A LoRA's factors stay separate.

    The held-out losses are left out of the metrics, because they were measured on other documents.

    Raises:
        SharedError: the checkpoint is missing or damaged.
    """
    saved = open_checkpoint(world.on_first(lambda: locate_checkpoint(run, step)), world, config)
    if saved is None:
        fix = "Restore it, or set the stage's resume_from to null to train from step 1"
        raise SharedError("the checkpoint to go on from is missing or damaged", folder_of(run, step), fix)
    names = [name for name in saved.metrics.column_names if "held_out" not in name]
    return replace(saved, metrics=saved.metrics.select(names))


def best_step(run: str) -> int:
    """Return the step with the lowest held-out loss, among the steps for which a run has a checkpoint.

    Raises:
        UserError: no checkpoint has a held-out loss.
    """
    table = measurements(run)
    measured = (
        sorted((row[JUDGED_BY], int(row["step"])) for row in to_rows(table) if JUDGED_BY in row)
        if table
        else []
    )
    if step := next((step for _, step in measured if _find_step(run, step)), None):
        return step
    fix = "Name a step, or train with a stage's packing.held_out above 0"
    raise UserError("no checkpoint has a held-out loss, so none is the best", run, fix)


def finished_steps(run: str) -> list[int]:
    """Return the steps of a run's complete checkpoints, in ascending order.

    Raises:
        UserError: a newer release wrote one of the checkpoints.
    """
    return [step for step, finished in list_steps(run).items() if finished]


def find_intact_step(run: str, before: int) -> int | None:
    """Return the step of a run's newest undamaged checkpoint before a step, or None if there is none."""
    places = (locate_checkpoint(run, step) for step in reversed(finished_steps(run)) if step < before)
    return next((one.step for one in places if one.is_finished and _is_intact(one, ALONE)), None)


def factors_at(run: str, steps: Sequence[int]) -> dict[str, Tensor]:
    """Return the LoRA factors and scale in a run's checkpoint, or an empty dict if the run trained no LoRA.

    Raises:
        UserError: the run trained a LoRA and `steps` has several entries. The mean of several low-rank
            products has no factors of that rank.
    """
    place = _find_step(run, steps[0])
    saved = open_checkpoint(place, ALONE, None) if place and place.receipts else None
    found = {name: saved.tensors[name] for name in saved.tensors if is_lora(name)} if saved else {}
    if found and len(steps) > 1:
        raise UserError(
            "the mean of several checkpoints cannot be stored as a LoRA",
            "--lora",
            "Omit this flag, or name a single step",
        )
    return found


def continued_runs(run: str) -> set[str]:
    """Return the folders of a finished run and of the runs whose checkpoints it resumed from.

    A run resumes from another, for example, after `steps` was raised.
    """
    return {run.rstrip("/"), *(place.run for place in _find_shared_checkpoints(run))}


def locate_checkpoint(run: str, step: int) -> CheckpointRef:
    """Return a reference to a run's checkpoint of a step, which may be incomplete or missing."""
    folder = folder_of(run, step)
    return CheckpointRef(run, step, _read_receipts(folder), storage.exists(storage.join(folder, PT_MARKER)))


def open_checkpoint(place: CheckpointRef, world: World, config: TransformerConfig | None) -> Saved | None:
    """Verify and open a checkpoint. Return None if it is incomplete or damaged.

    Each process verifies a subset of the files. Only rank 0 reads the metrics and the file headers, and
    broadcasts them.
    """
    if not place.receipts or not world.all(_is_intact(place, world)):
        if not place.has_pt:
            return None
        # This module imports transformers, which takes seconds.
        from nextscale.jobs.common.training.checkpoints.pt_format import read_pt

        return Saved(*read_pt(place.run, place.folder, world, config))
    names = [name for receipt in place.receipts for name in receipt.sha256 if name != METRICS_FILE]
    uris = [storage.join(place.folder, name) for name in names]
    tensors = open_tensors(uris) if world.rank == 0 else None
    return world.from_first(None if tensors is None else Saved(_read_metrics(place), tensors))


def list_steps(run: str) -> dict[int, bool]:
    """Map each step of a run's checkpoints, in ascending order, to whether that checkpoint is complete."""
    return {step: is_finished(run, step, names) for step, names in files_by_step(run).items()}


def _find_step(run: str, step: int) -> CheckpointRef | None:
    """Find a run's complete checkpoint of a step. Return None if there is none.

    If the run lacks that checkpoint, use the checkpoint of a sibling run whose metrics are identical up to
    that step.
    """
    place = locate_checkpoint(run, step)
    return place if place.is_finished else next(_find_shared_checkpoints(run, step), None)


def _find_shared_checkpoints(run: str, step: int | None = None) -> Iterator[CheckpointRef]:
    """Yield other runs' checkpoints that are also valid for the finished `run`.

    A checkpoint of a sibling run qualifies if its metrics equal those of `run` at every step up to the
    checkpoint. If `step` is given, yield only checkpoints of that step.
    """
    measured = storage.join(run, METRICS)
    if not storage.exists(measured):
        return
    rows, run = to_rows(read_table(measured)), run.rstrip("/")
    for other, at in find_files(run.rpartition("/")[0]):
        if other != run and step in (None, at):
            with suppress(NewerFormatError):
                place = locate_checkpoint(other, at)
                if place.receipts and to_rows(_read_metrics(place)) == rows[:at]:
                    yield place


def _is_intact(place: CheckpointRef, world: World) -> bool:
    """Return whether the checkpoint files assigned to this process exist and match their checksums."""
    files = [file for receipt in place.receipts for file in receipt.sha256.items()]
    return all(
        storage.exists(uri := storage.join(place.folder, name)) and storage.sha256(uri) == checksum
        for name, checksum in files[world.rank :: world.size]
    )


def _mean(checkpoints: Sequence[Mapping[str, Tensor]]) -> Mapping[str, Tensor]:
    """Return the lazily computed mean of several checkpoints' fp32 weights, without the optimizer state."""
    return LazyMapping(
        (name for name in checkpoints[0] if "/" not in name or name == WIDTH_SCALED),
        # The tensors are read and added one at a time, because each may take gigabytes.
        lambda name: reduce(torch.add, (tensors[name] for tensors in checkpoints)) / len(checkpoints),
    )


def _read_receipts(folder: str) -> tuple[Receipt, ...]:
    """Read the receipts of all processes that wrote a checkpoint.

    Return an empty tuple if any receipt is missing or belongs to a different attempt.
    """
    first = read_receipt(folder, 0)
    if first is None or first.sha256.get(METRICS_FILE) != first.metrics:
        return ()
    others = read_many(partial(read_receipt, folder), range(1, first.processes))
    same = (first.format, first.processes, first.metrics, first.history)
    receipts = [r for r in (first, *others) if r and (r.format, r.processes, r.metrics, r.history) == same]
    return tuple(receipts) if len(receipts) == first.processes else ()


def _read_metrics(place: CheckpointRef) -> pa.Table:
    data = storage.read_bytes(storage.join(place.folder, METRICS_FILE))
    return pq.read_table(pa.BufferReader(data), use_threads=False)
