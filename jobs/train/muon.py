"""Reimplement the step of torch's Muon optimizer in fp32.

torch orthogonalises the updates in bf16, which is 15 times slower on most CPUs.

Shapes: I inputs and O outputs of a linear layer.
"""

from __future__ import annotations

from collections.abc import Callable

import torch
from torch import Tensor

_COEFFICIENTS = (3.4445, -4.7750, 2.0315)
_ITERATIONS = 5


class Muon(torch.optim.Muon):
    """The Muon optimizer for matrices: momentum with orthogonalised updates, scaled to AdamW's size."""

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
                update_OI = orthogonal(weight_OI.grad.lerp(mean_OI, momentum))
                weight_OI.mul_(1 - rate * group["weight_decay"])
                weight_OI.add_(update_OI, alpha=-0.2 * rate * max(weight_OI.shape) ** 0.5)


def orthogonal(matrix_OI: Tensor) -> Tensor:
    """Approximately orthogonalise a matrix by Newton-Schulz iteration, equalising its singular values."""
    x = matrix_OI / matrix_OI.norm().clamp(min=1e-7)
    is_tall = x.shape[0] > x.shape[1]
    x = x.T if is_tall else x
    if x.shape[1] > 1.5 * x.shape[0]:
        x = _all_factors(x @ x.T) @ x
    else:
        for _ in range(_ITERATIONS):
            x = _factor(x @ x.T) @ x
    found: Tensor = x.T if is_tall else x
    return found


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
