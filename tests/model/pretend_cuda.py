"""A pretended GPU for tests: tensors that say `cuda:0`, with real values in the CPU's memory.

    with pretend_cuda() as waits:
        model = copy.deepcopy(model).to("cuda")
        ...  # must give the same results as on the CPU

Tensors of two devices in one operation raise an error, as on a GPU. `waits` counts, by line of code, how
often the CPU waits for the GPU, which is then idle until it gets new work. Compiled functions run uncompiled.
Speed, memory and backward passes can only be tested on a real GPU.
"""

from __future__ import annotations

import sys
from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import Any
from unittest.mock import patch

import torch
from torch import Tensor
from torch.nn.attention.flex_attention import BlockMask, create_mask
from torch.nn.functional import scaled_dot_product_attention
from torch.utils._python_dispatch import TorchDispatchMode, return_and_correct_aliasing

aten = torch.ops.aten
_COPY = {aten._to_copy.default, aten.copy_.default}
_INDEX = {aten.index.Tensor, aten.index_put_.default, aten.index_put.default, aten._index_put_impl_.default}
_SIZED_BY_VALUES = {
    aten._local_scalar_dense.default,
    aten.bincount.default,
    aten.equal.default,
    aten.masked_select.default,
    aten.nonzero.default,
    aten.repeat_interleave.Tensor,
    aten._unique2.default,
}
"""Operations whose results the CPU needs before it can continue."""


class CudaTensor(Tensor):
    """A tensor on the pretended GPU."""

    values: Tensor
    __torch_function__ = torch._C._disabled_torch_function_impl

    @staticmethod
    def __new__(cls, values: Tensor) -> CudaTensor:
        shape, strides, offset = values.shape, values.stride(), values.storage_offset()
        made = Tensor._make_wrapper_subclass(
            cls, shape, strides=strides, storage_offset=offset, dtype=values.dtype, device="cuda:0"
        )
        made.values = values
        return made

    def __repr__(self) -> str:
        return f"CudaTensor({self.values})"

    def tolist(self) -> Any:
        return self.cpu().tolist()

    @classmethod
    def __torch_dispatch__(cls, operation: Any, _types: Any, args: Any = (), kwargs: Any = None) -> Any:
        raise RuntimeError(f"{operation}: outside of pretend_cuda() there is no GPU")


class _Gpu(TorchDispatchMode):
    """Runs all operations on the CPU, and marks the results that would be on the GPU."""

    def __init__(self) -> None:
        super().__init__()
        self.waits: Counter[str] = Counter()

    def __torch_dispatch__(self, operation: Any, _types: Any, args: Any = (), kwargs: Any = None) -> Any:
        kwargs = dict(kwargs or {})
        reads_gpu = _on_gpu(args, kwargs)
        if operation is aten.copy_.default:
            on_gpu = _on_gpu(args[0])
        elif kwargs.get("device") is not None:
            on_gpu = torch.device(kwargs["device"]).type == "cuda"
            kwargs["device"] = torch.device("cpu") if on_gpu else kwargs["device"]
        else:
            on_gpu = reads_gpu
        _refuse(operation, args, kwargs, reads_gpu, on_gpu)
        if _waits(operation, args, kwargs, reads_gpu, on_gpu):
            self.waits[_line()] += 1
        plain_args, plain_kwargs = _mapped(
            lambda x: x.values if isinstance(x, CudaTensor) else x, (args, kwargs)
        )
        result = _compute(operation, plain_args, plain_kwargs)
        if not on_gpu:
            return result
        result = _mapped(CudaTensor, result)
        return return_and_correct_aliasing(operation, args, kwargs, result) if reads_gpu else result


def _tensors(value: Any) -> list[Tensor]:
    """Those among nested arguments. Walking them as pytrees takes longer than most operations."""
    if isinstance(value, (list, tuple)):
        return [tensor for one in value for tensor in _tensors(one)]
    if isinstance(value, dict):
        return _tensors(list(value.values()))
    return [value] if isinstance(value, Tensor) else []


def _mapped(change: Callable[[Tensor], Tensor], value: Any) -> Any:
    """Nested arguments, with every tensor changed."""
    if isinstance(value, (list, tuple)):
        return type(value)([_mapped(change, one) for one in value])
    if isinstance(value, dict):
        return {name: _mapped(change, one) for name, one in value.items()}
    return change(value) if isinstance(value, Tensor) else value


def _on_gpu(*values: Any) -> bool:
    return any(isinstance(leaf, CudaTensor) for leaf in _tensors(values))


def _refuse(operation: Any, args: Any, kwargs: Any, reads_gpu: bool, on_gpu: bool) -> None:
    """Raise an error for mixed devices. Only copies, indices and single numbers may come from the CPU."""
    together = () if operation in _COPY else (args[0], args[2:]) if operation in _INDEX else (args, kwargs)
    on_cpu = [x for x in _tensors(together) if x.ndim and not isinstance(x, CudaTensor)]
    if reads_gpu and on_cpu:
        shapes = ", ".join(str(tuple(x.shape)) for x in on_cpu)
        raise RuntimeError(f"Expected all tensors to be on the same device: {operation}, {shapes} on the CPU")
    if on_gpu and kwargs.get("generator") is not None:
        raise RuntimeError(f"Expected a 'cuda' device type for generator but found 'cpu': {operation}")


def _waits(operation: Any, args: Any, kwargs: Any, reads_gpu: bool, on_gpu: bool) -> bool:
    """Whether the CPU waits for the GPU."""
    if operation in _COPY:
        source = args[1] if operation is aten.copy_.default else args[0]
        unseen = on_gpu and (kwargs.get("non_blocking") or args[2:] == (True,))
        return _on_gpu(source) != on_gpu and not unseen
    if operation in _INDEX and reads_gpu:
        return any(not _on_gpu(x) or x.dtype == torch.bool for x in _tensors(args[1]))
    return reads_gpu and operation in _SIZED_BY_VALUES


def _compute(operation: Any, args: Any, kwargs: Any) -> Any:
    if operation is aten.mm.dtype:  # only GPUs have it
        return torch.mm(args[0].to(args[2]), args[1].to(args[2]))
    if operation in (aten._upsample_bilinear2d_aa.default, aten._upsample_bicubic2d_aa.default):
        return operation(args[0].float(), *args[1:], **kwargs).to(args[0].dtype)  # only GPUs have it in bf16
    if operation is aten.histc.default:  # only GPUs count integers
        return torch.histc(args[0].float(), *args[1:], **kwargs).to(args[0].dtype)
    return operation(*args, **kwargs)


def _flex_attention(
    queries: Tensor, keys: Tensor, values: Tensor, block_mask: BlockMask, enable_gqa: bool
) -> Tensor:
    """Attention with the full mask, since torch's uncompiled version fails for tensors like these."""
    mask = create_mask(block_mask.mask_mod, None, None, queries.shape[2], keys.shape[2], queries.device)
    return scaled_dot_product_attention(queries, keys, values, mask, enable_gqa=enable_gqa)


def _line() -> str:
    """The last line of code outside of torch that led to the operation."""
    frame = sys._getframe(2)
    while "/torch/" in frame.f_code.co_filename and frame.f_back:
        frame = frame.f_back
    return f"{frame.f_code.co_filename.rsplit('/', 1)[-1]}:{frame.f_lineno}"


@contextmanager
def pretend_cuda() -> Iterator[Counter[str]]:
    """Make `cuda` available; gives the counter of waits."""
    torch._C._ensureCUDADeviceGuardSet()
    lifts, overwrites = (
        torch._C._only_lift_cpu_tensors(),
        torch.__future__.get_overwrite_module_params_on_conversion(),
    )
    torch._C._set_only_lift_cpu_tensors(True)  # `torch.tensor` copies to the GPU like `to`
    torch.__future__.set_overwrite_module_params_on_conversion(True)
    gpu = _Gpu()
    try:
        with (
            patch("torch.cuda._lazy_init"),
            patch("torch.cuda.is_available", return_value=True),
            patch("torch.cuda.is_bf16_supported", return_value=True),
            patch("torch.cuda.synchronize"),
            patch("torch.cuda.get_device_capability", return_value=(9, 0)),
            patch("torch.nn.attention.flex_attention.flex_attention", _flex_attention),
            torch.backends.cudnn.flags(enabled=False),
            torch.compiler.set_stance("force_eager"),
            gpu,
        ):
            yield gpu.waits
    finally:
        torch._C._set_only_lift_cpu_tensors(lifts)
        torch.__future__.set_overwrite_module_params_on_conversion(overwrites)
