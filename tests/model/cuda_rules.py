"""The rules of CUDA that the pretend GPUs apply to each ATen operator.

The rules say which calls a GPU refuses, and which calls make the CPU wait for the GPU. Each function takes
`is_on_gpu`, which tells where a tensor is, and `to_gpu`, which says whether the result goes to the GPU.
"""

from __future__ import annotations

import sys
from collections.abc import Callable
from functools import cache
from typing import Any

import torch
from torch import Tensor

IsOnGpu = Callable[[Tensor], bool]

aten = torch.ops.aten
_COPY = {aten._to_copy.default, aten.copy_.default}
_INDEX_PUT = {aten.index_put_.default, aten.index_put.default, aten._index_put_impl_.default}
_INDEX = {aten.index.Tensor, *_INDEX_PUT}


def find_tensors(value: Any) -> list[Tensor]:
    """Return the tensors in nested arguments. Walking them as pytrees takes longer than most operators."""
    if isinstance(value, (list, tuple)):
        return [tensor for one in value for tensor in find_tensors(one)]
    if isinstance(value, dict):
        return find_tensors(list(value.values()))
    return [value] if isinstance(value, Tensor) else []


def refuse_mixed_devices(operation: Any, args: Any, kwargs: Any, is_on_gpu: IsOnGpu, to_gpu: bool) -> None:
    """Raise an error for mixed devices. Only copies, indices and single numbers may come from the CPU."""
    together = () if operation in _COPY else (args[0], args[2:]) if operation in _INDEX else (args, kwargs)
    on_cpu = [x for x in find_tensors(together) if x.ndim and not is_on_gpu(x)]
    if on_cpu and any(map(is_on_gpu, find_tensors((args, kwargs)))):
        shapes = ", ".join(str(tuple(x.shape)) for x in on_cpu)
        raise RuntimeError(f"Expected all tensors to be on the same device: {operation}, {shapes} on the CPU")
    if to_gpu and kwargs.get("generator") is not None:
        raise RuntimeError(f"Expected a 'cuda' device type for generator but found 'cpu': {operation}")


def waits_for_gpu(operation: Any, args: Any, kwargs: Any, is_on_gpu: IsOnGpu, to_gpu: bool) -> bool:
    """Return whether the CPU waits for the GPU to finish all earlier work."""
    if operation in _COPY:
        source = args[1] if operation is aten.copy_.default else args[0]
        is_queued = to_gpu and (kwargs.get("non_blocking") or args[2:] == (True,))
        return is_on_gpu(source) != to_gpu and not is_queued
    if operation in _INDEX:
        return is_on_gpu(args[0]) and _indexing_waits(operation, args, is_on_gpu)
    needs_values = _depends_on_values(operation) and kwargs.get("output_size") is None
    return needs_values and any(map(is_on_gpu, find_tensors(args)))


def _indexing_waits(operation: Any, args: Any, is_on_gpu: IsOnGpu) -> bool:
    """Return whether indexing waits: a mask needs `nonzero`, and anything from the CPU must be uploaded."""
    indices = find_tensors(args[1])
    has_mask = any(one.dtype == torch.bool for one in indices)
    if not all(map(is_on_gpu, indices)):
        return True
    if operation in _INDEX_PUT and not is_on_gpu(args[2]):
        return not (has_mask and len(indices) == 1)  # `x[mask] = number` becomes `masked_fill_`.
    return has_mask


@cache
def _depends_on_values(operation: Any) -> bool:
    """Return whether the result or its shape depends on the values, as with `item`, `nonzero` or `unique`."""
    tags = {torch.Tag.data_dependent_output, torch.Tag.dynamic_output_shape}
    return not tags.isdisjoint(operation.tags)


_PRODUCTS = (aten.mm.default, aten.addmm.default, aten.bmm.default, aten.convolution.default)


def compute_on_cpu(operation: Any, args: Any, kwargs: Any) -> Any:
    """Run an operator on CPU tensors, even if only GPUs implement it for these arguments."""
    if operation is aten.mm.dtype:  # only GPUs have it
        return torch.mm(args[0].to(args[2]), args[1].to(args[2]))
    if operation is aten.addmm.dtype_out:
        return torch.addmm(*(x.to(args[3]) for x in args[:3]), **kwargs)
    if operation in (aten._upsample_bilinear2d_aa.default, aten._upsample_bicubic2d_aa.default):
        return operation(args[0].float(), *args[1:], **kwargs).to(args[0].dtype)  # only GPUs have it in bf16
    if operation in _PRODUCTS and args[0].dtype == torch.float16:  # Most CPUs are far slower in fp16.
        return operation(*(x.float() if isinstance(x, Tensor) else x for x in args), **kwargs).half()
    if operation in (aten._softmax.default, aten._log_softmax.default) and args[2]:
        return operation(args[0].float(), args[1], False)  # only GPUs convert from half precision in it
    if operation is aten.histc.default:  # only GPUs count integers
        return torch.histc(args[0].float(), *args[1:], **kwargs).to(args[0].dtype)
    if operation is aten._flash_attention_forward.default:
        return (_attend_to_sequences(*args[:7], kwargs["seqused_k"]), *torch.empty(4, 0))
    return operation(*args, **kwargs)


def _attend_to_sequences(queries, keys, values, query_starts, key_starts, most_queries, most_keys, lengths):
    """Compute the flash kernel's result for packed sequences, of whose keys it reads only `lengths`."""
    assert queries.dtype == keys.dtype != torch.float32
    assert query_starts.dtype == key_starts.dtype == lengths.dtype == torch.int32
    assert len(query_starts) == len(key_starts) == len(lengths) + 1
    assert query_starts.diff().max() <= most_queries
    assert lengths.max() <= most_keys
    mixed = []
    for own, start, length in zip(
        queries.split(query_starts.diff().tolist()), key_starts, lengths, strict=False
    ):
        heads = (x.transpose(0, 1).float() for x in (own, keys[start:][:length], values[start:][:length]))
        mixed.append(
            torch.nn.functional.scaled_dot_product_attention(*heads, enable_gqa=True).transpose(0, 1)
        )
    return torch.cat(mixed).to(queries.dtype)


def find_calling_line() -> str:
    """Return the innermost line of code outside of torch and the pretend GPU, as `file.py:number`."""
    frame = sys._getframe(1)
    own_file = frame.f_code.co_filename
    while frame.f_back and ("/torch/" in frame.f_code.co_filename or frame.f_code.co_filename == own_file):
        frame = frame.f_back
    return f"{frame.f_code.co_filename.rsplit('/', 1)[-1]}:{frame.f_lineno}"
