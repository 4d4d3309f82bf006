"""Implement RMSNorm and RoPE with hand-written backward passes, for faster training on a CPU.

On GPUs, torch's compiler fuses these operations. On CPUs it would need a C++ compiler and time at every
start, so they are written to pass over memory as few times as possible. They round differently from the plain
versions, so only the training loss uses them. Generation and scoring keep the plain versions.

Shapes: E hidden width, D width of a head.
"""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any

import torch
from torch import Tensor
from torch.autograd.function import once_differentiable

IN_LOSS: ContextVar[bool] = ContextVar("in_loss", default=False)
"""Whether the layers are currently running to compute the training loss of a pack."""


@contextmanager
def in_loss(is_so: bool = True) -> Iterator[None]:
    """Mark the block as computing the training loss, which enables the fast CPU RMSNorm and RoPE.

    This sets the context variable `IN_LOSS` to `is_so`, and restores it afterwards.
    """
    token = IN_LOSS.set(is_so)
    try:
        yield
    finally:
        IN_LOSS.reset(token)


def trains_on_cpu(x: Tensor) -> bool:
    """Return whether to use the hand-written CPU versions of RMSNorm and RoPE for the tensor `x`.

    They apply if `x` is on a CPU, the training loss is being computed, and torch is not compiling. They
    compute in fp32, so `x` must be fp32 or come from autocast.
    """
    if torch.compiler.is_compiling() or x.device.type != "cpu":
        return False
    return (x.dtype == torch.float32 or torch.is_autocast_enabled("cpu")) and IN_LOSS.get()


class Normalisation(torch.autograd.Function):
    """RMSNorm with a hand-written backward pass: (x [..., E], weight [E], epsilon) -> [..., E]."""

    @staticmethod
    def forward(ctx: Any, x: Tensor, weight_E: Tensor, epsilon: float) -> Tensor:
        """Normalise `x`, and save the reciprocal of each row's root mean square."""
        squares = torch.linalg.vector_norm(x, dim=-1, keepdim=True).square_()
        scale = squares.div_(len(weight_E)).add_(epsilon).rsqrt_()
        ctx.save_for_backward(x, weight_E, scale)
        result: Tensor = (x * scale).mul_(weight_E)
        return result

    @staticmethod
    @once_differentiable
    def backward(ctx: Any, upstream: Tensor) -> tuple[Tensor, Tensor | None, None]:
        """Return the gradients of `x` and of the weight."""
        x, weight_E, scale = ctx.saved_tensors
        # LayerNorm has a fused kernel. Given a mean of 0, it differs only by subtracting each row's mean.
        wanted = [True, ctx.needs_input_grad[1], False]
        dx, dweight_E, _ = torch.ops.aten.native_layer_norm_backward(
            upstream, x, weight_E.shape, torch.zeros_like(scale), scale, weight_E, None, wanted
        )
        return dx.add_((upstream @ weight_E)[..., None] * scale, alpha=1 / len(weight_E)), dweight_E, None


class Rotation(torch.autograd.Function):
    """The RoPE rotation of `positions.rotate`, with a hand-written backward pass.

    It maps (x [..., heads, D], cosines and sines [..., 1, D]) to [..., heads, D].
    """

    @staticmethod
    def forward(ctx: Any, x: Tensor, cos: Tensor, sin: Tensor) -> Tensor:
        """Rotate `x` by the angles of its positions."""
        ctx.save_for_backward(cos, sin)
        return _rotate(x, cos, sin, 1)

    @staticmethod
    @once_differentiable
    def backward(ctx: Any, upstream: Tensor) -> tuple[Tensor, None, None]:
        """Rotate the gradient by the opposite angles."""
        cos, sin = ctx.saved_tensors
        return _rotate(upstream, cos, sin, -1), None, None


def _rotate(x: Tensor, cos: Tensor, sin: Tensor, direction: int) -> Tensor:
    half, result = x.shape[-1] // 2, x * cos
    result[..., :half].addcmul_(x[..., half:], sin[..., :half], value=-direction)
    result[..., half:].addcmul_(x[..., :half], sin[..., half:], value=direction)
    return result
