"""One training process among its peers: its rank, its device, and the operations that processes share.

The same loop runs in a worker of Ray Train and, as a world of one, in the calling process.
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

T = TypeVar("T")

Tell = Callable[[int, int, dict[str, float]], None]
"""Called with steps done, total steps and live figures."""
Log = Callable[[str], None]
"""Called with one line of text."""

_LOG: Log = logging.getLogger(__name__).warning


@dataclass(frozen=True)
class Past:
    """The measurements that a loop continues. Those of a training that it starts from end at step 0."""

    rows: Sequence[dict[str, float]]


@dataclass(frozen=True)
class Samples:
    """Images that the model has generated after a step, as PNG files by their prompts."""

    step: int
    images: Mapping[str, bytes]


@dataclass(frozen=True)
class Pause:
    """A training loop that stopped at a checkpoint, because more processes could join."""


@dataclass(frozen=True)
class Stop:
    """A training loop that ended on request, after writing a checkpoint."""

    step: int
    """The number of finished steps."""


class SharedError(UserError):
    """Raised in all processes at once, so that a loop may end with it instead of being restarted."""


Ending = UserError | Pause | Stop | None
"""How a training loop ends, the same in all processes: with an error that no restart can fix, with a pause,
after which it is started again, with a stop on request, or at its end."""


@dataclass(frozen=True)
class World:
    """A process of a training run. `tell`, `log` and `show` report to its caller, from rank 0 only."""

    rank: int
    size: int
    device: torch.device
    tell: Tell
    log: Log = _LOG
    has_room: Callable[[], bool] | None = None
    """Whether more processes could join now; None if none may."""
    show: Callable[[Past | Samples], None] = lambda _: None
    is_asked_to_stop: Callable[[], bool] | None = None

    def should_stop(self) -> bool:
        """Whether the training was asked to stop, as rank 0 sees it."""
        return self.is_asked_to_stop is not None and self.from_first(
            self.rank == 0 and self.is_asked_to_stop()
        )

    def can_grow(self) -> bool:
        """Whether more processes could join now, as rank 0 sees it."""
        return self.has_room is not None and self.from_first(self.rank == 0 and self.has_room())

    def sum(self, values: Tensor) -> Tensor:
        """The sum of `values` over all processes, on the CPU."""
        total = values.to(self.device, copy=True)
        if self.size > 1:
            dist.all_reduce(total)
        return total.cpu()

    def copy_from_first(self, tensors: Iterable[Tensor]) -> None:
        """Overwrite tensors with rank 0's."""
        if self.size > 1:
            for tensor in tensors:
                dist.broadcast(tensor.detach(), src=0)

    def all(self, flag: bool) -> bool:
        """Whether a flag is set in all processes."""
        return int(self.sum(torch.tensor(int(flag)))) == self.size

    def from_first(self, value: T) -> T:
        """Rank 0's value, in every process."""
        values = [value]
        if self.size > 1:
            dist.broadcast_object_list(values, src=0, device=self.device)
        return values[0]

    def on_first(self, work: Callable[[], T]) -> T:
        """The result of work that only rank 0 does, in every process.

        Raises:
            SharedError: it raised a UserError.
        """
        try:
            result = work() if self.rank == 0 else None
        except UserError as error:
            raise self.from_first(SharedError(*error.args)) from error
        if isinstance(result := self.from_first(result), SharedError):
            raise result
        return cast(T, result)

    def gather(self, value: T) -> list[T]:
        """The values of all processes, in every process."""
        values = [value] * self.size
        if self.size > 1:
            dist.all_gather_object(values, value)
        return values

    def read_once(
        self, tensors: Mapping[str, Tensor], shapes: Mapping[str, torch.Size]
    ) -> Iterator[tuple[str, Tensor]]:
        """The fp32 tensors with these names and shapes, in every process and on its device.

        Each is read by one process and sent to the others, or a thousand would read a whole checkpoint each.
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
        """As `read_once`, for tensors that only rank 0 has."""
        for name, shape in shapes.items():
            tensor = torch.empty(shape, device=self.device)
            if self.rank == 0:
                tensor.copy_(tensors[name])
            self.copy_from_first([tensor])
            yield name, tensor

    def barrier(self) -> None:
        """Wait for all processes."""
        if self.size > 1:
            dist.barrier()


ALONE = World(0, 1, torch.device("cpu"), lambda *_: None)
"""A process without peers that reports to nobody."""


@contextmanager
def alone(tell: Tell, log: Log = _LOG) -> Iterator[World]:
    """A world with only this process, which needs no network."""
    yield World(0, 1, torch.device("cpu"), tell, log)
