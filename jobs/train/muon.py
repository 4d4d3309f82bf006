"""Reimplement the step of torch's Muon optimizer, with a choice of precision.

torch always orthogonalises the updates in bf16, which is 15 times slower than fp32 on most CPUs, and which
GPUs before Ampere only emulate.

Shapes: I inputs and O outputs of a linear layer.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import torch
from torch import Tensor

_COEFFICIENTS = (3.4445, -4.7750, 2.0315)
_ITERATIONS = 5


class Muon(torch.optim.Muon):
    """The Muon optimizer for matrices: momentum with orthogonalised updates, scaled to AdamW's size.

    The updates are orthogonalised in `dtype`, while the momentum keeps the dtype of the weights. The other
    arguments are those of `torch.optim.Muon`.
    """

    def __init__(self, *arguments: Any, dtype: torch.dtype = torch.float32, **options: Any) -> None:
        super().__init__(*arguments, **options)
        self._dtype = dtype

    @torch.no_grad()
    def step(self, closure: Callable[[], float] | None = None) -> None:  # type: ignore[override]
        """Apply one Muon update to every matrix that has a gradient."""
        assert closure is None
        for group in self.param_groups:
            rate, momentum = group["lr"], group["momentum"]
            for weight_OI in group["params"]:
                if weight_OI.grad is None:
                    continue
                state = self.state[weight_OI]
                if not state:
                    state["momentum_buffer"] = torch.zeros_like(weight_OI)
                mean_OI = state["momentum_buffer"].lerp_(weight_OI.grad, 1 - momentum)
                update_OI = orthogonal(weight_OI.grad.lerp(mean_OI, momentum), self._dtype)
                weight_OI.mul_(1 - rate * group["weight_decay"])
                weight_OI.add_(update_OI, alpha=-0.2 * rate * max(weight_OI.shape) ** 0.5)


def orthogonal(matrix_OI: Tensor, dtype: torch.dtype = torch.float32) -> Tensor:
    """Approximately orthogonalise a matrix by Newton-Schulz iteration, equalising its singular values.

    With `dtype` bf16, the iteration and its result are in bf16. Otherwise they have the matrix's dtype.
    """
    x = matrix_OI / matrix_OI.norm().clamp(min=1e-7)
    is_tall = x.shape[0] > x.shape[1]
    x = x.T if is_tall else x
    if dtype == torch.bfloat16:
        x = _iterate_in_bf16(x)
    elif x.shape[1] > 1.5 * x.shape[0]:
        x = _all_factors(x @ x.T) @ x
    else:
        for _ in range(_ITERATIONS):
            x = _factor(x @ x.T) @ x
    found: Tensor = x.T if is_tall else x
    return found


def _iterate_in_bf16(x: Tensor) -> Tensor:
    """Run all Newton-Schulz iterations in bf16 on a matrix that is not taller than wide.

    The shortcut of `_all_factors` would diverge in bf16, where rounding gives a Gram matrix negative
    eigenvalues.
    """
    a, b, c = _COEFFICIENTS
    x = x.bfloat16()
    for _ in range(_ITERATIONS):
        gram = x @ x.T
        x = torch.addmm(x, torch.addmm(gram, gram, gram, beta=b, alpha=c), x, beta=a)
    return x


def _factor(gram: Tensor) -> Tensor:
    """Return the factor by which one Newton-Schulz iteration multiplies a matrix, given its Gram matrix."""
    a, b, c = _COEFFICIENTS
    factor = torch.addmm(gram, gram, gram, beta=b, alpha=c)
    factor.diagonal().add_(a)
    return factor


def _all_factors(gram: Tensor) -> Tensor:
    """Return the product of the factors of all Newton-Schulz iterations, given a matrix's Gram matrix.

    Only square matrices are multiplied, which is cheaper than iterating on a very wide matrix.
    """
    product = factor = _factor(gram)
    for _ in range(_ITERATIONS - 1):
        gram = factor @ gram @ factor.T
        factor = _factor(gram)
        product = factor @ product
    return product
