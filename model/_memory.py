"""Count the bytes of tensors, also of fake ones, which have a shape, a type and a device but no values."""

from __future__ import annotations

import weakref
from collections.abc import Iterable
from itertools import chain
from typing import Any

import torch
from torch import Tensor, nn
from torch.utils._python_dispatch import TorchDispatchMode
from torch.utils._pytree import tree_leaves

GIB = 2**30


class MemoryCounter(TorchDispatchMode):
    """Counts the tensors that operations return on one type of device, until they are freed.

    Enter it after `FakeTensorMode`. It does not see the work space inside of an operation, nor what an
    allocator loses.

    Attributes:
        now: bytes of the tensors that exist.
        peak: the most that `now` has been.
    """

    supports_higher_order_operators = True

    def __init__(self, device: str) -> None:
        super().__init__()  # type: ignore[no-untyped-call]
        self._device = device
        self._storages: set[int] = set()
        self.now = self.peak = 0

    @classmethod
    def ignore_compile_internals(cls) -> bool:
        """Let compiled functions be compiled."""
        return True

    def add(self, tensors: Iterable[Any]) -> None:
        """Count tensors that exist already, such as weights. Views of one storage count once."""
        for tensor in tensors:
            if not isinstance(tensor, Tensor) or tensor.device.type != self._device:
                continue
            storage = tensor.untyped_storage()
            key, size = storage._cdata, storage.nbytes()
            if key not in self._storages and isinstance(size, int):  # sizes are symbols while compiling
                self._storages.add(key)
                weakref.finalize(storage, self._free, key, size).atexit = False
                self.now += size
        self.peak = max(self.peak, self.now)

    def _free(self, key: int, size: int) -> None:
        self._storages.remove(key)
        self.now -= size

    def __torch_dispatch__(self, operation: Any, _types: Any, args: Any = (), kwargs: Any = None) -> Any:
        result = operation(*args, **(kwargs or {}))
        self.add([result] if isinstance(result, Tensor) else tree_leaves(result))
        return result


def without_values(module: nn.Module, device: str, dtype: torch.dtype | None = None) -> None:
    """Replace a module's tensors by empty ones on a device; in `FakeTensorMode`, by fake ones.

    Shared parameters stay shared. `dtype` applies to floating-point parameters, and None keeps theirs.
    """
    made: dict[Tensor, Tensor] = {}
    for owner in module.modules():
        own = chain(owner.named_parameters(recurse=False), owner.named_buffers(recurse=False))
        for name, old in list(own):
            if old not in made:
                is_weight = isinstance(old, nn.Parameter)
                kind = dtype if dtype and is_weight and old.is_floating_point() else old.dtype
                new = torch.empty(old.shape, dtype=kind, device=device)
                made[old] = nn.Parameter(new, old.requires_grad) if is_weight else new
            setattr(owner, name, made[old])
