"""A pretended GPU for tests: tensors that say `cuda:0`, with real values in the CPU's memory.

    with pretend_cuda() as waits:
        model = copy.deepcopy(model).to("cuda")
        ...  # must give the same results as on the CPU

Tensors of two devices in one operation raise an error, as on a GPU. `waits` counts, by line of code, how
often the CPU waits for the GPU, which is then idle until it gets new work. Compiled functions run uncompiled.
For backward passes, memory and whole recipes, use `pretend_gpu.py`. Speed can only be tested on a real GPU.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from types import SimpleNamespace
from typing import Any
from unittest.mock import patch

import torch
from tests.model.cuda_rules import (
    compute_on_cpu,
    find_calling_line,
    find_tensors,
    refuse_mixed_devices,
    waits_for_gpu,
)
from tests.platforms import require_cuda_build
from torch import Tensor
from torch.nn.attention.flex_attention import BlockMask, create_mask
from torch.nn.functional import scaled_dot_product_attention
from torch.utils._python_dispatch import TorchDispatchMode, return_and_correct_aliasing

aten = torch.ops.aten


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
        refuse_mixed_devices(operation, args, kwargs, _on_gpu, on_gpu)
        if waits_for_gpu(operation, args, kwargs, _on_gpu, on_gpu):
            self.waits[find_calling_line()] += 1
        plain_args, plain_kwargs = _mapped(
            lambda x: x.values if isinstance(x, CudaTensor) else x, (args, kwargs)
        )
        result = compute_on_cpu(operation, plain_args, plain_kwargs)
        if not on_gpu:
            return result
        result = _mapped(CudaTensor, result)
        return return_and_correct_aliasing(operation, args, kwargs, result) if reads_gpu else result


def _mapped(change: Callable[[Tensor], Tensor], value: Any) -> Any:
    """Nested arguments, with every tensor changed."""
    if isinstance(value, (list, tuple)):
        return type(value)([_mapped(change, one) for one in value])
    if isinstance(value, dict):
        return {name: _mapped(change, one) for name, one in value.items()}
    return change(value) if isinstance(value, Tensor) else value


def _on_gpu(*values: Any) -> bool:
    return any(isinstance(leaf, CudaTensor) for leaf in find_tensors(values))


def _flex_attention(
    queries: Tensor, keys: Tensor, values: Tensor, block_mask: BlockMask, kernel_options: Any, **options: Any
) -> Tensor:
    """Attention with the full mask, since torch's uncompiled version fails for tensors like these."""
    mask = create_mask(block_mask.mask_mod, None, None, queries.shape[2], keys.shape[2], queries.device)
    return scaled_dot_product_attention(queries, keys, values, mask, **options)


@contextmanager
def pretend_cuda() -> Iterator[Counter[str]]:
    """Make `cuda` available; gives the counter of waits."""
    require_cuda_build()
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
            patch("torch.inference_mode", torch.no_grad),  # Tensors like these have no views in that mode.
            patch("torch.Tensor.pin_memory", Tensor.clone),
            patch("torch.cuda.get_device_properties", return_value=SimpleNamespace(total_memory=80 << 30)),
            patch("nextscale.model.cuda_graphs.MAX_GRAPHS", 0),  # Only `pretend_gpu.py` can capture.
            patch("torch.cuda.mem_get_info", return_value=(80 << 30, 80 << 30)),
            patch("torch.cuda.memory_allocated", return_value=0),
            patch("torch.cuda.memory_reserved", return_value=0),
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
