"""Prefetch training data in worker processes. The results do not depend on the number of workers."""

from __future__ import annotations

import multiprocessing
import os
import pickle
import signal
import threading
from collections.abc import Callable, Generator, Iterable
from itertools import chain, islice
from typing import Any

import torch
from torch.utils.data import DataLoader, Dataset

from nextscale.infra.errors import UserError
from nextscale.infra.hardware.loader_memory import count_fitting_loaders, count_local_trainers
from nextscale.infra.hardware.machines import count_cores
from nextscale.model.devices import can_use_gpu

MOST_WORKERS = 16

_COPIES_PER_WORKER = 4
"""The results that one worker accounts for: two that wait, and one that it holds both built and pickled."""


def load_ahead[T, R](load: Callable[[T], R], items: Iterable[T], workers: int) -> Generator[R]:
    """Yield `load(item)` for each item in order, with worker processes loading up to two items each ahead.

    If this process has a GPU, tensors are returned in pinned memory.

    Args:
        load: a pure module-level function, or a method of a small object. It is pickled, as are the items and
            the results.
        items: the items to load. This process iterates over them shortly before they are loaded.
        workers: the number of worker processes, which take seconds to start. Fewer are started if results of
            the first one's size would not fit in memory. With 0, this process loads each item when it is
            requested.

    Raises:
        UserError: `load` raised it.
    """
    if workers == 0:
        yield from map(load, items)
        return
    remaining = iter(items)
    first = list(islice(remaining, 1))
    if first and workers > 1:
        result_bytes = len(pickle.dumps(load(first[0]), pickle.HIGHEST_PROTOCOL))
        workers = min(workers, count_fitting_loaders(_COPIES_PER_WORKER * result_bytes))
    # Ray, gRPC, OpenMP and CUDA have threads that do not survive a fork. The fork server has no such threads,
    # and has already imported the modules that the workers need.
    context = multiprocessing.get_context("forkserver")
    context.set_forkserver_preload([__name__, load.__module__])
    loader = DataLoader(
        _FunctionDataset(load),
        batch_size=None,
        sampler=chain(first, remaining),
        num_workers=workers,
        collate_fn=_PickledResult,
        pin_memory=can_use_gpu(),
        worker_init_fn=_end_with_parent,
        multiprocessing_context=context,
        generator=torch.Generator(),  # Otherwise, the loader would advance the training's random generator.
    )
    for found in loader:
        result = found.open() if isinstance(found, _PickledResult) else found
        if isinstance(result, UserError):
            raise result
        yield result


def spare_cores() -> int:
    """Return the number of data loading workers that a training process should start.

    This is the process's fraction of the machine's cores minus one for itself, between 1 and `MOST_WORKERS`.
    It is lower if the machine or its container lacks the memory for that many workers.
    """
    return min(max(1, count_cores() // count_local_trainers() - 1), MOST_WORKERS, count_fitting_loaders())


class _FunctionDataset(Dataset[Any]):
    """A torch `Dataset` that applies a load function to each index, so that a `DataLoader` can run it."""

    def __init__(self, load: Callable[[Any], Any]) -> None:
        self._load = load

    def __getitem__(self, item: Any) -> Any:
        try:
            return self._load(item)
        except UserError as error:
            # If it were raised, torch would replace it by a RuntimeError with a traceback as text.
            return error


class _PickledResult:
    """A pickled result that a loader worker sends to the training process through a pipe.

    Unpickled tensors would be sent through /dev/shm, which is too small in most containers.
    """

    def __init__(self, result: Any) -> None:
        self._data = pickle.dumps(result, pickle.HIGHEST_PROTOCOL)

    def open(self) -> Any:
        """Unpickle and return the result."""
        return pickle.loads(self._data)

    def pin_memory(self) -> Any:
        """Unpickle the result, and pin its tensors. With a GPU, torch calls this in a thread."""
        return _pin(self.open())


def _pin(result: Any) -> Any:
    """Pin a tensor, an object that has a method `pin_memory`, or each item of a list or a plain tuple."""
    if type(result) in (list, tuple):
        return type(result)(map(_pin, result))
    return result.pin_memory() if hasattr(result, "pin_memory") else result


def _end_with_parent(_worker: int) -> None:
    """Make this loader worker exit when the training process is killed.

    torch's own watchdog only watches the fork server.
    """
    parent = multiprocessing.parent_process()
    assert parent is not None
    # A terminal signals the whole process group, but a training that is stopping still needs its last batch.
    for number in (signal.SIGINT, signal.SIGHUP):
        signal.signal(number, signal.SIG_IGN)

    def wait() -> None:
        parent.join()
        os._exit(1)

    threading.Thread(target=wait, daemon=True).start()
