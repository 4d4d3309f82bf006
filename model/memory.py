"""Measure the memory that tensors take, including fake tensors that have a shape and dtype but no data.

`count_memory` runs real modules on torch's meta device, which stands in for a GPU.
"""

from __future__ import annotations

import weakref
from collections.abc import Callable, Hashable, Iterable, Iterator
from contextlib import contextmanager
from typing import Any

import torch
from torch import Tensor, nn
from torch.nn import functional
from torch.overrides import TorchFunctionMode, redispatch_function
from torch.utils._python_dispatch import TorchDispatchMode
from torch.utils._pytree import tree_leaves

GIB = 2**30

_ATEN = torch.ops.aten
_RESULTS: dict[Hashable, Any] = {}
_AUTOCAST = {
    **dict.fromkeys(("linear", "conv2d", "conv_transpose2d", "matmul", "bmm"), torch.bfloat16),
    **dict.fromkeys(("group_norm", "layer_norm", "interpolate", "pow", "sum", "softmax"), torch.float32),
}
"""The dtype to which CUDA's autocast converts each function's inputs. The meta device has no autocast."""


@contextmanager
def count_memory(
    *networks: nn.Module, autocast: bool = False, compiled: bool = False
) -> Iterator[MemoryCounter]:
    """Count the memory that networks on the meta device would allocate on a GPU, excluding their weights.

    Yields the counter. The gradient of a weight is freed once it is complete, as if it were accumulated into
    an existing gradient.

    Args:
        autocast: simulate mixed precision.
        compiled: simulate torch's compiler, which never stores the result of a SiLU.
    """
    whole = nn.ModuleList(networks)
    for weight in whole.parameters():
        if weight.requires_grad:
            weight.register_post_accumulate_grad_hook(lambda one: setattr(one, "grad", None))  # type: ignore[no-untyped-call]
    with KnownShapes(), _WithWorkSpace("meta") as memory, _AsOnGpu(autocast, compiled):
        memory.add([*whole.parameters(), *whole.buffers()])
        memory.now = memory.peak = 0
        yield memory


class MemoryCounter(TorchDispatchMode):
    """A dispatch mode that tracks the current and peak bytes of live tensors on one type of device.

    Enter it after `FakeTensorMode`. It sees only the tensors that operations return, and neither the
    workspace inside an operation nor the overhead of an allocator.

    Attributes:
        now: the bytes of the tensors that currently exist.
        peak: the highest value that `now` has reached.
    """

    supports_higher_order_operators = True

    def __init__(self, device: str) -> None:
        super().__init__()  # type: ignore[no-untyped-call]
        self._device = device
        self._storages: set[int] = set()
        self.now = self.peak = 0

    @classmethod
    def ignore_compile_internals(cls) -> bool:
        """Return True, so that `torch.compile` still compiles functions while this mode is active."""
        return True

    def add(self, tensors: Iterable[Any]) -> None:
        """Add tensors that already exist, such as weights, to the count. Views of one storage count once."""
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


class _WithWorkSpace(MemoryCounter):  # type: ignore[no-untyped-call]
    """A memory counter that also adds each convolution's workspace: a copy of its input or its output."""

    def __torch_dispatch__(self, operation: Any, types: Any, args: Any = (), kwargs: Any = None) -> Any:
        result = super().__torch_dispatch__(operation, types, args, kwargs)
        if operation in (_ATEN.convolution.default, _ATEN.convolution_backward.default):
            other = result if isinstance(result, Tensor) else args[1]
            self.peak = max(self.peak, self.now + max(args[0].nbytes, other.nbytes))
        return result


class _AsOnGpu(TorchFunctionMode):
    """A function mode that makes the meta device allocate tensors as a GPU would.

    It replaces operations that the meta device cannot compute, or computes with more tensors than a GPU
    kernel does.
    """

    def __init__(self, autocast: bool, compiled: bool) -> None:
        super().__init__()
        self._dtypes, self._compiled = _AUTOCAST if autocast else {}, compiled

    def __torch_function__(
        self, function: Callable[..., Any], types: Any, args: Any = (), kwargs: Any = None
    ) -> Any:
        name, kwargs = function.__name__, kwargs or {}
        if dtype := self._dtypes.get(name):
            args = [x.to(dtype) if isinstance(x, Tensor) and x.is_floating_point() else x for x in args]
        match name:
            case "scaled_dot_product_attention":  # The plain version would store the scores of all pairs.
                heads = [*args[:3], *(kwargs[one] for one in ("query", "key", "value")[len(args) :])]
                dtype = self._dtypes.get("matmul", heads[0].dtype)
                return _ATEN._scaled_dot_product_flash_attention(*(x.to(dtype) for x in heads))[0]
            case "rms_norm":  # On a GPU, this is a single kernel too.
                return functional.layer_norm(args[0], args[1], kwargs["weight"])
            case "silu" if self._compiled:
                return args[0]
            # Assume the worst case, in which every position is supervised.
            case "nonzero" if args[0].is_meta:
                return args[0].new_empty(args[0].numel(), args[0].ndim, dtype=torch.int64)
            case "backward" | "multi_head_attention_forward":  # Also replace the functions that these call.
                with self:
                    return redispatch_function(function, types, args, kwargs)  # type: ignore[no-untyped-call]
        return function(*args, **kwargs)


class KnownShapes(TorchDispatchMode):
    """A dispatch mode that caches the result shapes of meta-device operations, which torch derives slowly."""

    def __init__(self) -> None:
        super().__init__()  # type: ignore[no-untyped-call]

    def __torch_dispatch__(self, operation: Any, _types: Any, args: Any = (), kwargs: Any = None) -> Any:
        kwargs = kwargs or {}
        on_meta = args and isinstance(args[0], Tensor) and args[0].is_meta
        is_view = operation.is_view or operation is _ATEN._unsafe_view.default
        if not on_meta or is_view or operation._schema.is_mutable:
            return operation(*args, **kwargs)
        # Experts use this operation, and torch derives its shape only in bf16.
        if operation is _ATEN._grouped_mm.default:
            return operation(args[0].bfloat16(), args[1].bfloat16(), *args[2:], **kwargs).to(args[0].dtype)
        key = (operation, _make_cache_key(args), _make_cache_key(list(kwargs.items())))
        if key not in _RESULTS:
            _RESULTS[key] = operation(*args, **kwargs)
        return _make_empty_like(_RESULTS[key])


def _make_cache_key(value: Any) -> tuple[Any, ...]:
    if isinstance(value, Tensor):
        return value.shape, value.stride(), value.dtype
    if isinstance(value, list | tuple):
        return tuple(map(_make_cache_key, value))
    return type(value), value


def _make_empty_like(value: Any) -> Any:
    """Return new empty tensors with the layout of a cached result, as autograd needs distinct tensors."""
    if isinstance(value, Tensor):
        return torch.empty_strided(value.shape, value.stride(), dtype=value.dtype, device=value.device)
    return type(value)(map(_make_empty_like, value)) if isinstance(value, list | tuple) else value
