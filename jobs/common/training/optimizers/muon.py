"""Reimplement the step of torch's Muon optimizer, with a choice of precision.

torch always orthogonalises the updates in bf16, which is 15 times slower than fp32 on most CPUs, and which
GPUs before Ampere only emulate.

Shapes: I inputs and O outputs of a linear layer, L layers of one shape.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable, Iterator, Sequence
from typing import Any, cast

import torch
from torch import Tensor

_COEFFICIENTS = (3.4445, -4.7750, 2.0315)
_ITERATIONS = 5

MAX_STACKED = 2**25
"""The maximum number of elements in a stack of matrices. A larger stack would only cost memory."""


class Muon(torch.optim.Muon):
    """The Muon optimizer for matrices: momentum with orthogonalised updates, scaled to AdamW's size.

    The updates are orthogonalised in `dtype`, while the momentum keeps the dtype of the weights. With
    `stacked`, all matrices of one shape are orthogonalised together, which is faster for small ones but
    rounds differently. The other arguments are those of `torch.optim.Muon`.
    """

    def __init__(
        self, *arguments: Any, dtype: torch.dtype = torch.float32, stacked: bool = False, **options: Any
    ) -> None:
        super().__init__(*arguments, **options)
        self._dtype, self._stacked = dtype, stacked

    @torch.no_grad()
    def step(self, closure: Callable[[], float] | None = None) -> None:  # type: ignore[override]
        """Apply one Muon update to every matrix that has a gradient."""
        assert closure is None
        for group in self.param_groups:
            matrices = [weight_OI for weight_OI in group["params"] if weight_OI.grad is not None]
            for weights in group_by_shape(matrices, self._stacked):
                directions = self._advance_momentum(weights, group["momentum"])
                updates = orthogonalise_all(directions, self._dtype, self._stacked)
                torch._foreach_mul_(weights, 1 - group["lr"] * group["weight_decay"])
                torch._foreach_add_(weights, list(updates), alpha=-update_scale(group["lr"], weights[0]))

    def _advance_momentum(self, weights: list[Tensor], momentum: float) -> Sequence[Tensor]:
        """Add each matrix's gradient to its momentum, and return Nesterov's directions [O, I]."""
        for weight_OI in weights:
            if not self.state[weight_OI]:
                self.state[weight_OI]["momentum_buffer"] = torch.zeros_like(weight_OI)
        gradients = [cast(Tensor, weight_OI.grad) for weight_OI in weights]
        means = [self.state[weight_OI]["momentum_buffer"] for weight_OI in weights]
        torch._foreach_lerp_(means, gradients, 1 - momentum)
        return torch._foreach_lerp(gradients, means, momentum)


def group_by_shape[T: Tensor](matrices: Sequence[T], stacked: bool) -> Iterator[list[T]]:
    """Yield the matrices in lists that fit into a stack, or one by one unless `stacked`.

    The matrices of a list have one shape or its transpose, like the three of a feed-forward network.
    """
    shapes: defaultdict[torch.Size, list[T]] = defaultdict(list)
    for matrix_OI in matrices:
        shapes[torch.Size(sorted(matrix_OI.shape))].append(matrix_OI)
    for shape, equal in shapes.items():
        size = max(1, MAX_STACKED // shape.numel()) if stacked else 1
        yield from (equal[start : start + size] for start in range(0, len(equal), size))


def orthogonalise_all(matrices: Sequence[Tensor], dtype: torch.dtype, stacked: bool) -> Sequence[Tensor]:
    """Apply `orthogonal` to matrices [O, I] from `group_by_shape`, in a single stack if `stacked`."""
    if not stacked:
        return [orthogonal(matrix_OI, dtype) for matrix_OI in matrices]

    def turn(tensors: Sequence[Tensor]) -> list[Tensor]:
        return [x.T if len(own) > own.shape[1] else x for x, own in zip(tensors, matrices, strict=True)]

    updates = turn(orthogonal(torch.stack(turn(matrices)), dtype).to(matrices[0].dtype).unbind())
    # `_foreach_add_` is one kernel only for tensors of equal dtype and strides, so tall updates are copied.
    tall = [number for number, update_OI in enumerate(updates) if not update_OI.is_contiguous()]
    for number, copy_OI in zip(tall, torch.stack([updates[n] for n in tall]) if tall else (), strict=True):
        updates[number] = copy_OI
    return updates


def update_scale(rate: float, weight_OI: Tensor) -> float:
    """Return the factor that gives a matrix's orthogonalised update the size of an AdamW update."""
    return float(0.2 * rate * max(weight_OI.shape) ** 0.5)


def orthogonal(matrix_OI: Tensor, dtype: torch.dtype = torch.float32) -> Tensor:
    """Approximately orthogonalise a matrix by Newton-Schulz iteration, equalising its singular values.

    The argument may also be a stack of matrices [L, O, I].

    With `dtype` bf16 or fp16, the iteration and its result are in that dtype, and otherwise in the matrix's.
    """
    norm = matrix_OI.norm() if matrix_OI.ndim == 2 else matrix_OI.norm(dim=(1, 2), keepdim=True)
    x = matrix_OI / norm.clamp(min=1e-7)
    is_tall = x.shape[-2] > x.shape[-1]
    x = x.mT if is_tall else x
    if dtype in (torch.bfloat16, torch.float16):
        x = _iterate_in_half(x.to(dtype))
    elif x.shape[-1] > 1.5 * x.shape[-2]:
        x = _all_factors(x @ x.mT) @ x
    else:
        for _ in range(_ITERATIONS):
            x = _factor(x @ x.mT) @ x
    found: Tensor = x.mT if is_tall else x
    return found


def _iterate_in_half(x: Tensor) -> Tensor:
    """Run all Newton-Schulz iterations in half precision on a matrix that is not taller than wide.

    The shortcut of `_all_factors` would diverge there, because rounding gives a Gram matrix negative
    eigenvalues.
    """
    a, b, c = _COEFFICIENTS
    for _ in range(_ITERATIONS):
        gram = x @ x.mT
        x = _add_product(x, _add_product(gram, gram, gram, b, c), x, a, 1)
    return x


def _factor(gram: Tensor) -> Tensor:
    """Return the factor by which one Newton-Schulz iteration multiplies a matrix, given its Gram matrix."""
    a, b, c = _COEFFICIENTS
    factor = _add_product(gram, gram, gram, b, c)
    factor.diagonal(dim1=-2, dim2=-1).add_(a)
    return factor


def _all_factors(gram: Tensor) -> Tensor:
    """Return the product of the factors of all Newton-Schulz iterations, given a matrix's Gram matrix.

    Only square matrices are multiplied, which is cheaper than iterating on a very wide matrix.
    """
    product = factor = _factor(gram)
    for _ in range(_ITERATIONS - 1):
        gram = factor @ gram @ factor.mT
        factor = _factor(gram)
        product = factor @ product
    return product


def _add_product(base: Tensor, left: Tensor, right: Tensor, beta: float, alpha: float) -> Tensor:
    """Return `beta * base + alpha * left @ right` for matrices or for stacks of them, in one operation."""
    return (torch.addmm if base.ndim == 2 else torch.baddbmm)(base, left, right, beta=beta, alpha=alpha)
