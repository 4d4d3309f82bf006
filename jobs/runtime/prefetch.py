"""Data for a training, loaded ahead of its steps by worker processes; nothing depends on their number."""

from __future__ import annotations

import multiprocessing
import os
import pickle
import signal
import threading
from collections.abc import Callable, Generator, Iterable
from typing import Any, TypeVar

import torch
from torch import Tensor
from torch.utils.data import DataLoader, Dataset

from nextscale.infra.errors import UserError

T = TypeVar("T")
R = TypeVar("R")

MOST_WORKERS = 16


def load_ahead(load: Callable[[T], R], items: Iterable[T], workers: int) -> Generator[R, None, None]:
    """`load` of each item, in their order, up to two items per worker ahead.

    With a GPU, tensors come in pinned memory.

    Args:
        load: a pure function in a module, or a method of a small object; it is pickled, as are the items and
            the results.
        items: read in this process, shortly before they are loaded.
        workers: number of processes, which take seconds to start; with 0, this process loads each item when
            it is requested.

    Raises:
        UserError: the one that `load` raised.
    """
    if workers == 0:
        yield from map(load, items)
        return
    # Ray, gRPC, OpenMP and CUDA have threads that do not survive a fork. This forks from a process without
    # any, which has already imported what the workers need.
    context = multiprocessing.get_context("forkserver")
    context.set_forkserver_preload([__name__, load.__module__])
    loader = DataLoader(
        _Loading(load),
        batch_size=None,
        sampler=items,
        num_workers=workers,
        collate_fn=_Parcel,
        pin_memory=torch.cuda.is_available(),
        worker_init_fn=_end_with_parent,
        multiprocessing_context=context,
        generator=torch.Generator(),  # otherwise it draws from the training's own
    )
    for found in loader:
        result = found.open() if isinstance(found, _Parcel) else found
        if isinstance(result, UserError):
            raise result
        yield result


def spare_cores() -> int:
    """How many workers a training process should start: its share of this machine's cores, less its own."""
    cores = len(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else os.cpu_count() or 1
    trainings = int(os.environ.get("LOCAL_WORLD_SIZE", 1))  # set by Ray Train
    return min(max(1, cores // trainings - 1), MOST_WORKERS)


class _Loading(Dataset[Any]):
    """A function as torch's workers call it."""

    def __init__(self, load: Callable[[Any], Any]) -> None:
        self._load = load

    def __getitem__(self, item: Any) -> Any:
        try:
            return self._load(item)
        except UserError as error:
            return error  # torch would raise a RuntimeError with a traceback as its text


class _Parcel:
    """A result on its way from a worker, as bytes, which pass through a pipe.

    Tensors would pass through /dev/shm, which is too small in most containers.
    """

    def __init__(self, result: Any) -> None:
        self._data = pickle.dumps(result, pickle.HIGHEST_PROTOCOL)

    def open(self) -> Any:
        """The result."""
        return pickle.loads(self._data)

    def pin_memory(self) -> Any:
        """The result in pinned memory; with a GPU, torch calls this in a thread."""
        result = self.open()
        return result.pin_memory() if isinstance(result, Tensor) else result


def _end_with_parent(_worker: int) -> None:
    """End this worker when the training process is killed; torch watches the process that forked it."""
    parent = multiprocessing.parent_process()
    assert parent is not None
    # A terminal signals the whole process group, but a training that stops still needs its last batch.
    for number in (signal.SIGINT, signal.SIGHUP):
        signal.signal(number, signal.SIG_IGN)

    def wait() -> None:
        parent.join()
        os._exit(1)

    threading.Thread(target=wait, daemon=True).start()
