"""Wrap `torch.compile`, which is used for attention on GPUs, and for parts of layers on request.

The compiler fuses chains of pointwise operations, such as norms, rotations and SwiGLU, forward and backward.
The kernels are as good as hand-written ones and need no other dependency. Functions are compiled instead of
layers, so that the hooks of sharded or checkpointed layers stay outside the compiled code.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import cache
from typing import Any

import torch
from torch import Tensor, nn


def compiled_on_gpu(function: Callable[..., Any], x: Tensor) -> Callable[..., Any]:
    """Return the function compiled with `torch.compile` if `x` is on a GPU, and otherwise unchanged."""
    return _compiled(function) if x.is_cuda else function


@cache
def _compiled(function: Callable[..., Any]) -> Callable[..., Any]:
    return torch.compile(function)


def compiled_for_any_length(function: Callable[..., Any]) -> Callable[..., Any]:
    """Compile `function(module, *tensors)` for all modules of a type and all lengths T of tensors [T, ...].

    Parameters are inputs of the compiled code, so modules of the same shape share it. Lengths share it
    because T is marked as dynamic; `dynamic=True` would treat a T that equals some width as that width. A
    single position has its own version.
    """
    # Without isolation, models of different widths in one process would together reach torch's limit.
    # torch's type annotations lack that argument.
    compile_alone: Callable[..., Any] = torch.compile
    # The loss is measured under autocast and samples are generated without it, which compiles separate
    # graphs. With an adapter and frozen embeddings, one training then exceeds torch's `recompile_limit`.
    limit = 2 * torch._dynamo.config.recompile_limit
    compiled = compile_alone(
        function, fullgraph=True, dynamic=False, isolate_recompiles=True, recompile_limit=limit
    )

    def call(module: nn.Module, *tensors: Tensor) -> Any:
        for tensor in tensors:
            torch._dynamo.maybe_mark_dynamic(tensor, 0)
        return compiled(module, *tensors)

    return call
