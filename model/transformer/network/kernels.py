"""Wrap `torch.compile`, which is used for attention and losses on GPUs, and for parts of layers on request.

The compiler fuses chains of pointwise operations, such as norms, rotations and SwiGLU, forward and backward.
The kernels are as good as hand-written ones and need no other dependency. Functions are compiled instead of
layers, so that the hooks of sharded or checkpointed layers stay outside the compiled code.
"""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterator
from contextlib import contextmanager
from functools import cache
from typing import Any

import torch
from torch import Tensor

_is_compiler_on = True


@contextmanager
def without_compiler() -> Iterator[None]:
    """Run all compiled functions as plain code during the block, in every thread of this process."""
    global _is_compiler_on
    before, _is_compiler_on = _is_compiler_on, False
    try:
        with torch.compiler.set_stance("force_eager"):
            yield
    finally:
        _is_compiler_on = before


def is_compiler_on() -> bool:
    """Return False within `without_compiler`, for code whose plain version is another function."""
    return _is_compiler_on


def compiled_on_gpu(function: Callable[..., Any], x: Tensor) -> Callable[..., Any]:
    """Return the function compiled for any length if `x` [T, ...] is on a GPU, and otherwise unchanged.

    Each dtype and width of `x` has its own compiled function, so that the models of one process cannot reach
    torch's limit of recompilations together.
    """
    return _compile_once(function, (x.dtype, x.shape[1:])) if x.is_cuda else function


@cache
def _compile_once(function: Callable[..., Any], _kind: Hashable) -> Callable[..., Any]:
    return compiled_for_any_length(function)


def compiled_for_any_length(function: Callable[..., Any]) -> Callable[..., Any]:
    """Compile a function for all modules of a type, and for all lengths T of its tensor arguments [T, ...].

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

    def call(*arguments: Any) -> Any:
        for argument in arguments:
            if isinstance(argument, Tensor):
                allow_any_size(argument, 0)
        return compiled(*arguments)

    return call


def allow_any_size(x: Tensor, dimension: int) -> None:
    """Let the code that is compiled for a tensor serve every size of one of its dimensions."""
    torch._dynamo.maybe_mark_dynamic(x, dimension)
