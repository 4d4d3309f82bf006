"""Build modules without allocating or initialising their weights, which are then loaded from a file."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any

import torch
from torch import nn
from torch.overrides import TorchFunctionMode


@contextmanager
def init_on_meta() -> Iterator[None]:
    """Create the modules in the block on the meta device, and skip their weight initialisation.

    This is faster than `torch.device("meta")` alone. On that device, torch computes the shapes of most
    results in Python, and first imports its compiler and SymPy for it. That takes as long as importing torch
    itself.
    """
    with torch.device("meta"), _WithoutValues():
        yield


def allocate(module: nn.Module, device: str | torch.device = "cpu", dtype: torch.dtype | None = None) -> None:
    """Replace a module's meta tensors with uninitialised tensors on a device, keeping shared weights shared.

    `dtype` overrides the dtype of floating-point tensors. Unlike with `to_empty`, tensors that are already
    allocated stay as they are.
    """
    tensors: dict[torch.Tensor, torch.Tensor] = {}
    for owner in module.modules():
        for name, old in [*owner.named_parameters(recurse=False), *owner.named_buffers(recurse=False)]:
            if old.is_meta and old not in tensors:
                kind = dtype if dtype and old.is_floating_point() else old.dtype
                new = torch.empty(old.shape, dtype=kind, device=device)
                tensors[old] = nn.Parameter(new, old.requires_grad) if isinstance(old, nn.Parameter) else new
            setattr(owner, name, tensors.get(old, old))


class _WithoutValues(TorchFunctionMode):
    def __torch_function__(
        self, function: Callable[..., Any], types: Any, args: Any = (), kwargs: Any = None
    ) -> Any:
        kwargs = kwargs or {}
        if getattr(function, "__module__", None) == "torch.nn.init":
            return kwargs["tensor"]
        if function is torch.randn:
            return torch.empty(*args, **kwargs)
        scales = function is torch.Tensor.mul and isinstance(args[1], float)
        return args[0] if scales or function is nn.functional.normalize else function(*args, **kwargs)
