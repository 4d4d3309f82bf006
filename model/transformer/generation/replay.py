"""Keep a model's key-value caches and CUDA graphs between calls, and decide when to compile its layers.

A graph refers to the addresses of the weights, the cache and the tables that it was captured with. These
therefore live together in a `Workspace`, which a GPU keeps for the model's next call.
"""

from __future__ import annotations

import time
import warnings
from collections.abc import Hashable, Iterator, Sequence
from contextlib import contextmanager
from weakref import WeakKeyDictionary

import torch
from torch import Tensor

from nextscale.model.cuda_graphs import Graphs, Step
from nextscale.model.transformer.generation.kv_cache import KeyValueCache, count_cache_bytes
from nextscale.model.transformer.generation.steps import ScaleTables
from nextscale.model.transformer.model import NextScaleTransformer

COMPILE_AFTER_SECONDS = 60.0
"""The time that a model spends generating on a GPU before its layers are compiled.

By then, compiled layers would have saved about as much time as the compiler takes. Shorter use never waits.
"""

_KEPT_FRACTION = 1 / 16
"""The largest part of a GPU's memory that caches may occupy between calls."""

_MAX_REPLAYED_PRODUCTS = 1e11
"""The multiply-adds in one layer above which the GPU is slower than Python, so that a graph gains nothing."""


class Workspace:
    """The key-value caches, tables and CUDA graphs with which one model generates, one call at a time."""

    def __init__(self) -> None:
        self.seconds = 0.0
        """The time that all calls have taken."""
        self.may_compile = True
        self.reset(None)

    def reset(self, signature: Hashable) -> None:
        """Free everything, and record the state of the model for which new contents will be valid."""
        self.signature, self._graphs = signature, Graphs()
        self.caches: dict[bool, KeyValueCache] = {}
        """The caches, keyed by whether they serve the model with its adapter switched on."""
        self.tables: dict[Hashable, ScaleTables] = {}

    def reserve(
        self, model: NextScaleTransformer, is_adapted: bool, rows: int, capacity: int
    ) -> KeyValueCache:
        """Return a cache with at least these rows and this capacity. Its contents are arbitrary."""
        weight, old = model.visual_head.weight, self.caches.get(is_adapted)
        if old and old.rows >= rows and old.capacity >= capacity:
            return old
        if old:
            # A cache that also serves the earlier requests lets different requests alternate.
            both = max(rows, old.rows), max(capacity, old.capacity)
            if both[0] * count_cache_bytes(model.config, both[1], weight.dtype) <= _count_kept_bytes(weight):
                rows, capacity = both
            self._graphs = Graphs()
            del old, self.caches[is_adapted]
        self.caches[is_adapted] = KeyValueCache(model.config, rows, capacity, weight)
        return self.caches[is_adapted]

    def run(
        self, model: NextScaleTransformer, name: Hashable, positions: int, step: Step, *inputs: Tensor
    ) -> Sequence[Tensor]:
        """Return `step(*inputs)`, from a CUDA graph if that pays. A failing compiler is switched off.

        Args:
            name: everything that `step` depends on apart from the inputs, or None if it cannot be replayed.
            positions: the number of positions that go through the layers at once.
        """
        config = model.config
        products = positions * config.hidden * (3 * config.intermediate + 2 * config.hidden)
        # On most GPUs, the grouped products of experts wait for their group sizes.
        is_replayed = name is not None and not config.experts and products <= _MAX_REPLAYED_PRODUCTS
        try:
            return self._graphs.run(name, step, *inputs) if is_replayed else step(*inputs)
        except RuntimeError as error:
            if not (model.model.pieces and isinstance(error, torch._dynamo.exc.TorchDynamoException)):
                raise
            reason = str(error).strip().partition("\n")[0]
        warnings.warn(f"generating without the compiler, which is slower: {reason}", stacklevel=2)
        model.model.set_compilation(False)
        self.may_compile = False
        return step(*inputs)


_WORKSPACES: WeakKeyDictionary[NextScaleTransformer, Workspace] = WeakKeyDictionary()


@contextmanager
def borrow_workspace(model: NextScaleTransformer) -> Iterator[Workspace]:
    """Provide a model's workspace for one call. Concurrent calls get separate ones.

    After an error, nothing is kept: memory may have run out, or the cache may hold NaNs.
    """
    workspace, weight = _WORKSPACES.pop(model, None) or Workspace(), model.visual_head.weight
    if not weight.is_cuda:
        yield Workspace()
        return
    if workspace.may_compile and workspace.seconds > COMPILE_AFTER_SECONDS and not model.config.experts:
        compile_generation(model)
        workspace.may_compile = False
    addresses = tuple(parameter.data_ptr() for parameter in model.parameters())
    if workspace.signature != (signature := (addresses, weight.dtype, model.config, model.model.pieces)):
        workspace.reset(signature)
    start, keeps = time.monotonic(), False
    try:
        yield workspace
        keeps = sum(cache.nbytes for cache in workspace.caches.values()) <= _count_kept_bytes(weight)
    finally:
        if not keeps:
            workspace.reset(None)
        workspace.seconds += time.monotonic() - start
        _WORKSPACES[model] = workspace


def compile_generation(model: NextScaleTransformer) -> None:
    """Compile a model's layers at its next call, without waiting for `COMPILE_AFTER_SECONDS`."""
    model.model.set_compilation(True)


def release_generation(model: NextScaleTransformer) -> None:
    """Free the caches and CUDA graphs that a model keeps between calls."""
    _WORKSPACES.pop(model, None)


def _count_kept_bytes(weight: Tensor) -> float:
    total: int = torch.cuda.get_device_properties(weight.device).total_memory
    return _KEPT_FRACTION * total
