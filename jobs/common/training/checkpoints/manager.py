"""Save and load checkpoints that can be resumed with any number of processes.

Each step has one folder, which is ignored until it is complete:

    step-00000200/rank-00000-000.safetensors   a process's ZeRO shards, and its part of the whole tensors
    step-00000200/metrics.parquet              the metrics of all steps so far
    step-00000200/rank-00000.json              a process's receipt, written last: checksums of its files

Checkpoints are written in the background while training continues. A checkpoint is complete once the files of
all its processes exist. If a file is damaged, the previous checkpoint is used. Other runs can also resume
from a checkpoint if their training is identical up to its step, for example runs with more workers or fewer
steps. The state consists only of tensors, so nothing is unpickled.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from dataclasses import replace
from typing import Self

import pyarrow as pa

from nextscale.infra.files import storage
from nextscale.infra.outputs.formats import NewerFormatError
from nextscale.jobs.common.training.checkpoints.files import (
    FORMAT,
    PT_MARKER,
    SHARDED_FORMAT,
    find_files,
    folder_of,
    read_receipt,
)
from nextscale.jobs.common.training.checkpoints.reading import (
    CheckpointRef,
    Saved,
    finished_steps,
    list_steps,
    locate_checkpoint,
    open_checkpoint,
)
from nextscale.jobs.common.training.checkpoints.tensor_shards import (
    NamedTensor,
    TensorShard,
    copy_to_cpu,
)
from nextscale.jobs.common.training.checkpoints.writing import remove_damaged, remove_old, write_part
from nextscale.jobs.common.training.process_group import SharedError, World, log_failures
from nextscale.model.transformer.config import TransformerConfig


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
        self.earlier_history: int | None = None
        """The index among `earlier_histories` of the loaded checkpoint's history, if older code wrote it."""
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
            UserError: this run has a checkpoint from a newer release, or an unreadable one in format 1.
        """
        if error := self._world.from_first(
            _newer_format_error(self._output) if self._world.rank == 0 else None
        ):
            raise error
        places = self._candidates(steps) if self._world.rank == 0 else iter(())
        while place := self._world.from_first(next(places, None)):
            own = place.run == self._output
            if saved := open_checkpoint(place, self._world, config):
                if not own:
                    self._world.log(f"continuing from step {place.step} of {place.run}, identical so far")
                self._keep_earlier_history(place)
                self.loaded_run = place.run
                return saved
            if own and self._world.rank == 0:
                remove_damaged(place.run, place.step, self._world.log)
        return None

    def _keep_earlier_history(self, place: CheckpointRef) -> None:
        """If a checkpoint has one of the `earlier_histories`, give that history to all later checkpoints."""
        earlier = list(self._earlier_histories(place.step))
        if place.receipts and place.receipts[0].history in earlier:
            version = earlier.index(place.receipts[0].history)
            self._history = lambda step: list(self._earlier_histories(step))[version]
            self.earlier_history = version

    def _candidates(self, steps: int) -> Iterator[CheckpointRef]:
        """Yield the checkpoints of at most `steps` steps that this run could resume from, newest first.

        A checkpoint of this or a sibling run qualifies if its history, a hash of everything that determined
        its weights, matches this run's. This run's own checkpoints are yielded even if they are incomplete.
        Checkpoints in format 1 record no history, so they are yielded only if they belong to this run.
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
                place = locate_checkpoint(run, step)
                yield place if own else replace(place, has_pt=False)
            elif own and PT_MARKER in found[run, step]:
                yield CheckpointRef(run, step, (), has_pt=True)

    def _write(
        self, step: int, tensors: list[NamedTensor], metrics: pa.Table, interim: bool, version: int
    ) -> None:
        """Write this process's part of a checkpoint. Rank 0 then removes the checkpoints no longer needed."""
        world, run = self._world, self._output
        with log_failures(world.log, f"the checkpoint of step {step} could not be written"):
            write_part(folder_of(run, step), world, tensors, metrics, self._history(step), interim, version)
        if world.rank == 0 and not interim:
            with log_failures(world.log, "old checkpoints could not be removed"):
                remove_old(run, step, metrics, self.keeps, self.protected, world.log)

    def wait(self) -> None:
        """Block until the checkpoint that is being written in the background is finished."""
        if self._writing is not None:
            self._writing.result()


def _newer_format_error(run: str) -> SharedError | None:
    """Return an error for all processes to raise if a newer release wrote one of a run's checkpoints."""
    try:
        list_steps(run)
    except NewerFormatError as error:
        return SharedError(*error.args)
    return None
