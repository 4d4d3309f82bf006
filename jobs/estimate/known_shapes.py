"""Run networks on the meta device faster."""

from __future__ import annotations

from collections.abc import Hashable
from typing import Any

import torch
from torch import Tensor
from torch.utils._python_dispatch import TorchDispatchMode


class KnownShapes(TorchDispatchMode):
    """Remembers the shapes that operations return: torch derives them in Python, anew for every layer."""

    def __init__(self) -> None:
        super().__init__()  # type: ignore[no-untyped-call]
        self._results: dict[Hashable, Any] = {}

    def __torch_dispatch__(self, operation: Any, _types: Any, args: Any = (), kwargs: Any = None) -> Any:
        kwargs = kwargs or {}
        on_meta = args and isinstance(args[0], Tensor) and args[0].is_meta
        if not on_meta or operation.is_view or operation._schema.is_mutable:
            return operation(*args, **kwargs)
        key = (operation, _described(args), _described(list(kwargs.items())))
        if key not in self._results:
            self._results[key] = operation(*args, **kwargs)
        return _new(self._results[key])


def _described(value: Any) -> Hashable:
    if isinstance(value, Tensor):
        return value.shape, value.stride(), value.dtype
    return tuple(map(_described, value)) if isinstance(value, list | tuple) else (type(value), value)


def _new(value: Any) -> Any:
    """Other tensors of the same layout, since autograd records in a tensor where it came from."""
    if isinstance(value, Tensor):
        return torch.empty_strided(value.shape, value.stride(), dtype=value.dtype, device=value.device)
    return type(value)(map(_new, value)) if isinstance(value, list | tuple) else value
