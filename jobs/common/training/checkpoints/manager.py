"""Save and load checkpoints that can be resumed with any number of processes.

Each step has one folder, which is ignored until it is complete:

    step-00000200/rank-00000-000.safetensors   a process's ZeRO shards, and its part of the whole tensors
    step-00000200/metrics.parquet              the metrics of all steps so far
    step-00000200/rank-00000.json              a process's receipt, written last: checksums of its files

Checkpoints are written in the background while training continues. A checkpoint is complete once the files of
all its processes exist. If a file is damaged, the previous checkpoint is used. Other runs can also resume
from a checkpoint if their training is identical up to its step, for example runs with more workers or fewer
steps. The state consists only of tensors, so nothing is unpickled.

The `.pt` checkpoints of release 0.1.0 can be read too, and are never changed or removed.
"""

from __future__ import annotations

import hashlib
import re
from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager, suppress
from dataclasses import dataclass, replace
from functools import partial, reduce
from typing import Self

import pyarrow as pa
import pyarrow.parquet as pq
import torch
from torch import Tensor

from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.lazy import LazyMapping
from nextscale.infra.outputs.formats import NewerFormatError
from nextscale.infra.outputs.manifest import read_table, table_bytes
from nextscale.jobs.common.models.stored import read_many
from nextscale.jobs.common.training.checkpoints.files import (
    FORMAT,
    PT_MARKER,
    SHARDED_FORMAT,
    Receipt,
    files_by_step,
    find_files,
    folder_of,
    is_finished,
    read_receipt,
    receipt_name,
)
from nextscale.jobs.common.training.checkpoints.merged_lora import as_merged
from nextscale.jobs.common.training.checkpoints.tensor_shards import (
    NamedTensor,
    TensorShard,
    copy_to_cpu,
    open_tensors,
    serialize_tensors,
)
from nextscale.jobs.common.training.process_group import ALONE, SharedError, World
from nextscale.jobs.common.training.reporting.publish import METRICS, to_rows
from nextscale.jobs.common.training.reporting.run_files import measurements
from nextscale.jobs.train.settings import BEST
from nextscale.model.transformer.config import TransformerConfig
from nextscale.model.transformer.network.lora import is_lora

KEPT = 2
"""The number of most recent checkpoints to keep. The previous one is used if the newest is unreadable."""

JUDGED_BY = "loss/held_out"
"""The metric that selects the best checkpoint. The checkpoint with its lowest value is also kept."""

_FILE_BYTES = 2**30
"""The size in bytes at which a process starts a new checkpoint file, because files are built in memory."""

_METRICS = "metrics.parquet"
_INTERIM = "interim"
"""The name of an empty file that marks a checkpoint as written only because the training was stopped."""
_OWN_FILE = re.compile(r"rank-[0-9-]+\.(safetensors|json)")


@dataclass(frozen=True)
class Saved:
    """The contents of a checkpoint: the metrics of all steps so far, and the saved tensors."""

    metrics: pa.Table
    tensors: Mapping[str, Tensor]
    """The saved tensors by name. Each tensor is read from storage when it is accessed."""


class Checkpoints:
    """The checkpoint manager of one run. All processes of the run save and load together.

    When used as a context manager, it waits on exit until the last checkpoint has been written.
    """

    def __init__(
        self,
        output: str,
        world: World,
        history: Callable[[int], str],
        keeps: Callable[[int], bool] = lambda _: False,
        earlier_histories: Callable[[int], Collection[str]] = lambda _: (),
    ) -> None:
        """Set up the checkpoint manager of a run.

        Args:
            output: the run's output folder. Runs of the same training with other settings are its siblings.
            world: this process and its peers.
            history: maps a step count to a hash of everything that determines the weights up to that step.
            keeps: maps a step count to whether its checkpoint is kept, in addition to the newest and the
                best.
            earlier_histories: maps a step count to the values of `history` in earlier code versions whose
                checkpoints this run may resume from.
        """
        self._output, self._world, self._history = output.rstrip("/"), world, history
        self.keeps, self._earlier_histories = keeps, earlier_histories
        self.has_earlier_history = False
        """Whether the loaded checkpoint has one of the `earlier_histories`, because older code wrote it."""
        self.loaded_run: str | None = None
        """The folder of the run whose checkpoint `load_newest` has loaded, which may be a sibling run."""
        self.protected: Collection[int] = ()
        """The steps whose checkpoints are not removed. Unlike `keeps`, this makes no checkpoint due."""
        self._writer = ThreadPoolExecutor(1, "checkpoints")
        self._writing: Future[None] | None = None

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.wait()

    def save(
        self, step: int, tensors: Iterable[NamedTensor], metrics: pa.Table, interim: bool = False
    ) -> None:
        """Copy the state after `step` steps to the CPU, and write it as a checkpoint in the background.

        If writing fails, the failure is logged and training continues.

        Args:
            step: the number of completed steps.
            tensors: all named tensors that training changes. Every process must pass the same names in the
                same order. A process writes its own shards, and the processes take turns for whole tensors.
            metrics: the metrics of all steps so far.
            interim: whether the checkpoint is temporary. It then displaces no other checkpoint, and is
                removed when the next regular one is written.
        """
        self.wait()
        world, version, mine = self._world, FORMAT, list[NamedTensor]()
        for number, (name, tensor) in enumerate(tensors):
            if isinstance(tensor, TensorShard):
                # Rank 0 stores its empty shards too, so that a reader knows all names.
                version, is_mine = SHARDED_FORMAT, tensor.nbytes > 0 or world.rank == 0
            else:
                is_mine = number % world.size == world.rank
            if is_mine:
                mine.append((name, copy_to_cpu(tensor)))
        self._writing = self._writer.submit(self._write, step, mine, metrics, interim, version)

    def steps(self) -> list[int]:
        """Return the steps of this run's complete checkpoints, in ascending order.

        None of these checkpoints is removed until the next one is saved.
        """
        self.wait()
        return finished_steps(self._output)

    def latest_other(self) -> str | None:
        """Return the folder of the sibling run (with other settings) that last wrote a checkpoint."""
        found = find_files(self._output.rpartition("/")[0])
        newest = {run: storage.join(folder_of(run, step), min(names)) for (run, step), names in found.items()}
        newest.pop(self._output, None)
        return max(newest, key=lambda run: storage.modified(newest[run]), default=None)

    def load_newest(self, steps: int, config: TransformerConfig | None = None) -> Saved | None:
        """Load the newest intact checkpoint that has this run's history and at most `steps` steps.

        Return None if there is no such checkpoint. Incomplete or damaged checkpoints of this run are removed
        on the way, and each removal is logged.

        Args:
            steps: the total number of steps of the training.
            config: the transformer's configuration, if a transformer is trained; see `read_checkpoint`.

        Raises:
            UserError: this run has a checkpoint from a newer release, or an unreadable one from release
                0.1.0.
        """
        if error := self._world.from_first(
            _newer_format_error(self._output) if self._world.rank == 0 else None
        ):
            raise error
        places = self._candidates(steps) if self._world.rank == 0 else iter(())
        while place := self._world.from_first(next(places, None)):
            own = place.run == self._output
            if saved := _open(place, self._world, config):
                if not own:
                    self._world.log(f"continuing from step {place.step} of {place.run}, identical so far")
                self._keep_earlier_history(place)
                self.loaded_run = place.run
                return saved
            if own and self._world.rank == 0 and _remove(place.folder):
                self._log_removal(place.step)
        return None

    def _keep_earlier_history(self, place: _CheckpointRef) -> None:
        """If a checkpoint has one of the `earlier_histories`, give that history to all later checkpoints."""
        earlier = list(self._earlier_histories(place.step))
        if place.receipts and place.receipts[0].history in earlier:
            version = earlier.index(place.receipts[0].history)
            self._history = lambda step: list(self._earlier_histories(step))[version]
            self.has_earlier_history = True

    def _candidates(self, steps: int) -> Iterator[_CheckpointRef]:
        """Yield the checkpoints of at most `steps` steps that this run could resume from, newest first.

        A checkpoint of this or a sibling run qualifies if its history, a hash of everything that determined
        its weights, matches this run's. This run's own checkpoints are yielded even if they are incomplete.
        Checkpoints of release 0.1.0 record no history, so they are yielded only if they belong to this run.
        """
        found = find_files(self._output.rpartition("/")[0])
        places = [(step, run == self._output, run) for run, step in found if step <= steps]
        for step, own, run in sorted(places, reverse=True):
            try:
                first = read_receipt(folder_of(run, step), 0)
            except NewerFormatError:  # the checkpoint belongs to another run, so it can be ignored
                continue
            histories = {self._history(step), *self._earlier_histories(step)} if first else set()
            if own if first is None else first.history in histories:
                place = _locate_checkpoint(run, step)
                yield place if own else replace(place, has_pt=False)
            elif own and PT_MARKER in found[run, step]:
                yield _CheckpointRef(run, step, (), has_pt=True)

    def _write(
        self, step: int, tensors: list[NamedTensor], metrics: pa.Table, interim: bool, version: int
    ) -> None:
        """Write this process's part of a checkpoint. Rank 0 then removes the checkpoints no longer needed."""
        with self._log_failures(f"the checkpoint of step {step} could not be written"):
            self._publish(step, tensors, metrics, interim, version)
        if self._world.rank == 0 and not interim:
            with self._log_failures("old checkpoints could not be removed"):
                self._remove_old(step, metrics)

    @contextmanager
    def _log_failures(self, what: str) -> Iterator[None]:
        """Log and suppress any exception, such as a full disk, a closed connection or expired credentials."""
        try:
            yield
        except Exception as error:
            self._world.log(f"{what} ({error}); training continues")

    def _publish(
        self, step: int, tensors: list[NamedTensor], metrics: pa.Table, interim: bool, version: int
    ) -> None:
        """Write this process's checkpoint files, and its receipt last.

        After a failure, the files already written are removed, so that a full disk does not stay full.
        """
        rank, folder = self._world.rank, folder_of(self._output, step)
        table = table_bytes(metrics)
        written: dict[str, str] = {}
        try:
            # An earlier attempt may have left a receipt.
            storage.remove(storage.join(folder, receipt_name(rank)))
            for number, part in enumerate(_split_into_files(tensors)):
                name = f"rank-{rank:05d}-{number:03d}.safetensors"
                written[name] = storage.publish_bytes(storage.join(folder, name), serialize_tensors(part))
            if rank == 0 and interim:
                storage.publish_bytes(storage.join(folder, _INTERIM), b"")
            if rank == 0:
                written[_METRICS] = storage.publish_bytes(storage.join(folder, _METRICS), table)
            receipt = Receipt(
                format=version,
                history=self._history(step),
                processes=self._world.size,
                metrics=hashlib.sha256(table).hexdigest(),
                sha256=written,
            )
            text = receipt.model_dump_json().encode()
            storage.publish_bytes(storage.join(folder, receipt_name(rank)), text)
        except Exception:
            for name in written:
                storage.tidy(storage.join(folder, name))
            raise

    def _remove_old(self, last: int, metrics: pa.Table) -> None:
        """Remove old checkpoints, except the best one and the steps that `protected` or `keeps` selects.

        If the checkpoint of step `last` could not be written, only one recent checkpoint is kept, to free
        space for the next.
        """
        found = _completion_by_step(self._output)
        # Checkpoints after `last` were left by a training that this run could not resume from.
        steps = [step for step, finished in found.items() if finished and step <= last]
        if storage.exists(storage.join(folder_of(self._output, last), receipt_name(0))):
            steps = [
                step
                for step in steps
                if not storage.exists(storage.join(folder_of(self._output, step), _INTERIM))
            ]
            kept = {last, *steps[-KEPT:]}  # other processes may still be writing the last one
        else:
            kept = set(steps[-1:])
        kept |= set(filter(self.keeps, steps))
        kept |= {step for step in self.protected if found.get(step)}
        if JUDGED_BY in metrics.column_names:
            judged = {row["step"]: row[JUDGED_BY] for row in metrics.select(["step", JUDGED_BY]).to_pylist()}
            measured = [step for step in steps if judged.get(step) is not None]
            kept |= set(sorted(measured, key=judged.__getitem__)[:1])
        for step in found.keys() - kept:
            if _remove(folder_of(self._output, step)) and not found[step] and step != last:
                self._log_removal(step)

    def _log_removal(self, step: int) -> None:
        self._world.log(f"removed the checkpoint of step {step}: it is incomplete or damaged")

    def wait(self) -> None:
        """Block until the checkpoint that is being written in the background is finished."""
        if self._writing is not None:
            self._writing.result()


@dataclass(frozen=True)
class _CheckpointRef:
    """A reference to one checkpoint of a run, with the receipts of all its processes.

    `receipts` is empty if the checkpoint is incomplete.
    """

    run: str
    step: int
    receipts: tuple[Receipt, ...]
    has_pt: bool
    """Whether the folder holds a complete checkpoint in the format of release 0.1.0."""

    @property
    def is_finished(self) -> bool:
        return bool(self.receipts) or self.has_pt

    @property
    def folder(self) -> str:
        return folder_of(self.run, self.step)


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
    return [step for step, finished in _completion_by_step(run).items() if finished]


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
        config: the transformer's configuration. It is needed only for an unfinished training of release
            0.1.0, whose checkpoints do not name their tensors.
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
    saved = _open(place, world, config)
    if saved is None:
        raise UserError("the checkpoint is damaged", place.folder, "Choose another step")
    return replace(saved, tensors=as_merged(saved.tensors, run, start))


def read_resumed(run: str, step: int, world: World, config: TransformerConfig) -> Saved:
    """Read another run's checkpoint to go on from it with other data. A LoRA's factors stay separate.

    The held-out losses are left out of the metrics, because they were measured on other documents.

    Raises:
        SharedError: the checkpoint is missing or damaged.
    """
    saved = _open(world.on_first(lambda: _locate_checkpoint(run, step)), world, config)
    if saved is None:
        fix = "Restore it, or set the stage's resume_from to null to train from step 1"
        raise SharedError("the checkpoint to go on from is missing or damaged", folder_of(run, step), fix)
    names = [name for name in saved.metrics.column_names if "held_out" not in name]
    return replace(saved, metrics=saved.metrics.select(names))


def find_intact_step(run: str, before: int) -> int | None:
    """Return the step of a run's newest undamaged checkpoint before a step, or None if there is none."""
    places = (_locate_checkpoint(run, step) for step in reversed(finished_steps(run)) if step < before)
    return next((one.step for one in places if one.is_finished and _is_intact(one, ALONE)), None)


def factors_at(run: str, steps: Sequence[int]) -> dict[str, Tensor]:
    """Return the LoRA factors and scale in a run's checkpoint, or an empty dict if the run trained no LoRA.

    Raises:
        UserError: the run trained a LoRA and `steps` has several entries. The mean of several low-rank
            products has no factors of that rank.
    """
    place = _find_step(run, steps[0])
    saved = _open(place, ALONE, None) if place and place.receipts else None
    found = {name: saved.tensors[name] for name in saved.tensors if is_lora(name)} if saved else {}
    if found and len(steps) > 1:
        raise UserError(
            "the mean of several checkpoints cannot be stored as a LoRA",
            "--lora",
            "Omit this flag, or name a single step",
        )
    return found


def _find_step(run: str, step: int) -> _CheckpointRef | None:
    """Find a run's complete checkpoint of a step. Return None if there is none.

    If the run lacks that checkpoint, use the checkpoint of a sibling run whose metrics are identical up to
    that step.
    """
    place = _locate_checkpoint(run, step)
    return place if place.is_finished else next(_find_shared_checkpoints(run, step), None)


def continued_runs(run: str) -> set[str]:
    """Return the folders of a finished run and of the runs whose checkpoints it resumed from.

    A run resumes from another, for example, after `steps` was raised.
    """
    return {run.rstrip("/"), *(place.run for place in _find_shared_checkpoints(run))}


def _find_shared_checkpoints(run: str, step: int | None = None) -> Iterator[_CheckpointRef]:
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
                place = _locate_checkpoint(other, at)
                if place.receipts and to_rows(_read_metrics(place)) == rows[:at]:
                    yield place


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


def _open(place: _CheckpointRef, world: World, config: TransformerConfig | None) -> Saved | None:
    """Verify and open a checkpoint. Return None if it is incomplete or damaged.

    Each process verifies a subset of the files. Only rank 0 reads the metrics and the file headers, and
    broadcasts them.
    """
    if not place.receipts or not world.all(_is_intact(place, world)):
        if not place.has_pt:
            return None
        from nextscale.jobs.compat.pt_checkpoints import read_pt  # imports transformers, which takes seconds

        return Saved(*read_pt(place.run, place.folder, world, config))
    names = [name for receipt in place.receipts for name in receipt.sha256 if name != _METRICS]
    uris = [storage.join(place.folder, name) for name in names]
    tensors = open_tensors(uris) if world.rank == 0 else None
    return world.from_first(None if tensors is None else Saved(_read_metrics(place), tensors))


def _is_intact(place: _CheckpointRef, world: World) -> bool:
    """Return whether the checkpoint files assigned to this process exist and match their checksums."""
    files = [file for receipt in place.receipts for file in receipt.sha256.items()]
    return all(
        storage.exists(uri := storage.join(place.folder, name)) and storage.sha256(uri) == checksum
        for name, checksum in files[world.rank :: world.size]
    )


def _mean(checkpoints: Sequence[Mapping[str, Tensor]]) -> Mapping[str, Tensor]:
    """Return the lazily computed mean of several checkpoints' fp32 weights, without the optimizer state."""
    return LazyMapping(
        (name for name in checkpoints[0] if "/" not in name),
        # The tensors are read and added one at a time, because each may take gigabytes.
        lambda name: reduce(torch.add, (tensors[name] for tensors in checkpoints)) / len(checkpoints),
    )


def _split_into_files(tensors: Iterable[NamedTensor]) -> Iterator[list[NamedTensor]]:
    """Split named tensors into groups of about `_FILE_BYTES`, one group per checkpoint file."""
    part: list[NamedTensor] = []
    for name, tensor in tensors:
        part.append((name, tensor))
        if sum(one.nbytes for _, one in part) >= _FILE_BYTES:
            yield part
            part = []
    if part:
        yield part


def _completion_by_step(run: str) -> dict[int, bool]:
    """Map each step of a run's checkpoints, in ascending order, to whether that checkpoint is complete."""
    return {step: is_finished(run, step, names) for step, names in files_by_step(run).items()}


def _newer_format_error(run: str) -> SharedError | None:
    """Return an error for all processes to raise if a newer release wrote one of a run's checkpoints."""
    try:
        _completion_by_step(run)
    except NewerFormatError as error:
        return SharedError(*error.args)
    return None


def _remove(folder: str) -> bool:
    """Remove a checkpoint, except for files that release 0.1.0 wrote. Return whether anything was removed."""
    names = [file.uri.rpartition("/")[2] for file in storage.list_files(folder)]
    if not any(name.endswith((".pt", PT_MARKER)) for name in names):
        storage.tidy(folder)
        return True
    own = [name for name in names if _OWN_FILE.fullmatch(name)]
    for name in own:
        storage.tidy(storage.join(folder, name))
    return bool(own)


def _locate_checkpoint(run: str, step: int) -> _CheckpointRef:
    """Return a reference to a run's checkpoint of a step, which may be incomplete or missing."""
    folder = folder_of(run, step)
    return _CheckpointRef(run, step, _read_receipts(folder), storage.exists(storage.join(folder, PT_MARKER)))


def _read_receipts(folder: str) -> tuple[Receipt, ...]:
    """Read the receipts of all processes that wrote a checkpoint.

    Return an empty tuple if any receipt is missing or belongs to a different attempt.
    """
    first = read_receipt(folder, 0)
    if first is None or first.sha256.get(_METRICS) != first.metrics:
        return ()
    others = read_many(partial(read_receipt, folder), range(1, first.processes))
    same = (first.format, first.processes, first.metrics, first.history)
    receipts = [r for r in (first, *others) if r and (r.format, r.processes, r.metrics, r.history) == same]
    return tuple(receipts) if len(receipts) == first.processes else ()


def _read_metrics(place: _CheckpointRef) -> pa.Table:
    data = storage.read_bytes(storage.join(place.folder, _METRICS))
    return pq.read_table(pa.BufferReader(data), use_threads=False)
