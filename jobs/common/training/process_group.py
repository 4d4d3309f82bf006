"""Describe one process of a distributed training: its rank, its device and its collective operations.

The same training loop runs in a Ray Train worker and, with a world size of one, in the calling process.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from typing import TypeVar, cast

import torch
import torch.distributed as dist
from torch import Tensor

from nextscale.infra.errors import UserError
from nextscale.infra.files.full_disk import DiskFullError

T = TypeVar("T")

Tell = Callable[[int, int, dict[str, float]], None]
"""A progress callback, which takes the completed steps, the total steps and the step's live metrics."""
Log = Callable[[str], None]
"""A logging callback, which takes one line of text."""

_LOG: Log = logging.getLogger(__name__).warning


@dataclass(frozen=True)
class PastMetrics:
    """A message with the per-step metrics from before a training loop started or resumed.

    The steps of an earlier training that supplied the initial weights are renumbered to end at step 0.
    """

    rows: Sequence[dict[str, float]]


@dataclass(frozen=True)
class Samples:
    """A message with the images that the model generated after a step, as PNG bytes keyed by prompt."""

    step: int
    images: Mapping[str, bytes]


@dataclass(frozen=True)
class Pause:
    """The result of a training loop that stopped at a checkpoint, to be restarted with more workers."""


class SharedError(UserError):
    """An error raised in all processes at once, so that the loop can return it instead of being restarted."""


class _SharedDiskFullError(SharedError, DiskFullError):
    """A full disk that one process has met, as all processes raise it."""


Ending = UserError | Pause | None
"""The result of a training loop, which is the same in all processes.

It is an error that no restart can fix, a `Pause` after which the loop is started again, or None if the
training finished.
"""


@dataclass(frozen=True)
class World:
    """One process's view of a distributed training: its rank, its device and the collective operations.

    The callbacks `tell` (progress), `log` and `show` (samples and past metrics) report to the process that
    launched the training. They have an effect only on rank 0.
    """

    rank: int
    size: int
    device: torch.device
    tell: Tell
    log: Log = _LOG
    has_room: Callable[[], bool] | None = None
    """A function that returns whether more workers could join now, or None if the world may not grow."""
    show: Callable[[PastMetrics | Samples], None] = lambda _: None
    is_asked_to_stop: Callable[[], bool] | None = None
    saves_memory: bool = False
    """Whether a GPU has run out of memory, so that the training must not try to fill it again."""

    def should_stop(self) -> bool:
        """Return whether a stop was requested. Rank 0 checks, and broadcasts the answer."""
        return self.is_asked_to_stop is not None and self.from_first(
            self.rank == 0 and self.is_asked_to_stop()
        )

    def can_grow(self) -> bool:
        """Return whether resources for more workers are free. Rank 0 checks, and broadcasts the answer."""
        return self.has_room is not None and self.from_first(self.rank == 0 and self.has_room())

    def sum(self, values: Tensor) -> Tensor:
        """Return the sum of `values` over all processes, as a CPU tensor."""
        if self.size == 1:  # A trip to a GPU and back would wait for the GPU twice.
            return values.to("cpu", copy=True)
        total = values.to(self.device, copy=True)
        dist.all_reduce(total)
        return total.cpu()

    def copy_from_first(self, tensors: Iterable[Tensor]) -> None:
        """Overwrite the tensors in place with their values on rank 0."""
        if self.size > 1:
            for tensor in tensors:
                dist.broadcast(tensor.detach(), src=0)

    def all(self, flag: bool) -> bool:
        """Return whether `flag` is true in all processes."""
        return int(self.sum(torch.tensor(int(flag)))) == self.size

    def agree_on_dtype(self, own: torch.dtype) -> torch.dtype:
        """Return the dtype that all processes compute in: fp32 if any needs it, else fp16 if any does.

        Processes on different GPU models must exchange tensors of one dtype.
        """
        in_fp32, in_fp16 = self.sum(torch.tensor([int(own == torch.float32), int(own == torch.float16)]))
        return torch.float32 if in_fp32 else torch.float16 if in_fp16 else own

    def has_mixed_devices(self) -> bool:
        """Return whether the processes compute on different GPU models. All processes must call this."""
        name = torch.cuda.get_device_name(self.device) if self.device.type == "cuda" else self.device.type
        return not self.all(name == self.from_first(name))

    def from_first(self, value: T) -> T:
        """Broadcast rank 0's `value`, and return it in every process."""
        values = [value]
        if self.size > 1:
            dist.broadcast_object_list(values, src=0, device=self.device)
        return values[0]

    def on_first(self, work: Callable[[], T]) -> T:
        """Call `work` on rank 0 only, and return its result in every process.

        Raises:
            SharedError: `work` raised a `UserError`. Every process raises this error.
        """
        try:
            result = work() if self.rank == 0 else None
        except UserError as error:
            kind = _SharedDiskFullError if isinstance(error, DiskFullError) else SharedError
            raise self.from_first(kind(*error.args)) from error
        if isinstance(result := self.from_first(result), SharedError):
            raise result
        return cast(T, result)

    def gather(self, value: T) -> list[T]:
        """Return the list of every process's `value`, in rank order, in every process."""
        values = [value] * self.size
        if self.size > 1:
            dist.all_gather_object(values, value)
        return values

    def read_once(
        self, tensors: Mapping[str, Tensor], shapes: Mapping[str, torch.Size]
    ) -> Iterator[tuple[str, Tensor]]:
        """Yield the named fp32 tensors on every process's device, reading each from storage only once.

        The processes take turns to read a tensor and broadcast it. Otherwise each of a thousand processes
        would read the whole checkpoint.
        """
        names = list(shapes)
        for start in range(0, len(names), self.size):
            turns = names[start : start + self.size]
            mine = tensors[turns[self.rank]].to(self.device) if self.rank < len(turns) else None
            for source, name in enumerate(turns):
                tensor = torch.empty(shapes[name], device=self.device) if source != self.rank else mine
                assert tensor is not None
                if self.size > 1:
                    dist.broadcast(tensor, source)
                yield name, tensor

    def read_on_first(
        self, tensors: Mapping[str, Tensor], shapes: Mapping[str, torch.Size]
    ) -> Iterator[tuple[str, Tensor]]:
        """Yield the named fp32 tensors on every process's device, broadcast from rank 0's `tensors`."""
        for name, shape in shapes.items():
            tensor = torch.empty(shape, device=self.device)
            if self.rank == 0:
                tensor.copy_(tensors[name])
            self.copy_from_first([tensor])
            yield name, tensor

    @property
    def is_lone_cpu(self) -> bool:
        """Whether this is the only process, and it computes on a CPU."""
        return self.size == 1 and self.device.type == "cpu"

    def barrier(self) -> None:
        """Wait for all processes."""
        if self.size > 1:
            dist.barrier()


ALONE = World(0, 1, torch.device("cpu"), lambda *_: None)
"""The `World` of a single CPU process without peers, which discards its progress reports."""


@contextmanager
def alone(tell: Tell, log: Log = _LOG) -> Iterator[World]:
    """Yield a single-process `World` on the CPU, which needs no network."""
    yield World(0, 1, torch.device("cpu"), tell, log)


@contextmanager
def log_failures(log: Log, what: str) -> Iterator[None]:
    """Log and suppress any exception, such as a full disk, a closed connection or expired credentials."""
    try:
        yield
    except Exception as error:
        log(f"{what} ({error}); training continues")
