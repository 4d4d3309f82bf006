"""Cross-entropy over the unified vocabulary, weighted by position, without storing all logits.

The forward pass handles the positions a piece at a time, computing logits, losses and also the gradients of
the weighted sum. So a piece's logits are computed once and then discarded; the backward pass only scales the
gradients. Losses and the heads' gradients are summed in fp32, whatever the dtype of the weights.

The loss is returned as a sum and a sum of weights, so that ranks with different packs can normalise by the
global sum.

Shapes: P supervised positions, p of one piece, E hidden width, V rows of a head or of all heads together,
L layers, X experts.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from typing import Any

import torch
from torch import Tensor, nn
from torch.autograd.function import once_differentiable

MAX_LOGITS = 2**24
"""Maximum number of logits in memory at once: 64 MiB in fp32."""
MAX_LOGITS_GPU = 2**28
"""On a GPU, pieces must be large enough for matrix products to outweigh adding to the heads' gradients."""
_ROWS = 2**14
"""Rows of a head whose gradient is computed and added at a time, for pieces in half precision."""

_ALIGNED = 8
"""Tensor cores are fast only if rows start at multiples of 16 bytes: 8 numbers in half precision."""

UseWeight = Callable[[Tensor, Tensor], Any]


@dataclass(frozen=True)
class LossReport:
    """A batch's contribution to the loss.

    The loss of a step is the sum of `loss_sum` divided by the sum of `weight_sum`, both over all ranks.
    """

    loss_sum: Tensor
    weight_sum: Tensor
    losses_P: Tensor
    """Unweighted, in fp32, without a gradient: for measurements."""
    loads_LX: Tensor | None = None
    """Of a model with experts: how many positions each expert of each layer computed, without padding."""


class OutputHead(nn.Linear):
    """Maps hidden states to the logits of one part of the vocabulary."""

    def __init__(self, hidden: int, rows: int) -> None:
        super().__init__(hidden, rows, bias=False)

    def forward(self, hidden: Tensor, use: UseWeight | None = None) -> Any:
        """Logits [..., V] of [..., E], or the result of `use` on the hidden states and the weight [V, E].

        A sharded weight is whole only while its module is called, so anything beyond a product needs `use`.
        """
        return super().forward(hidden) if use is None else use(hidden, self.weight)


def weighted_loss(
    hidden_PE: Tensor,
    targets_P: Tensor,
    weights_P: Tensor,
    heads: Sequence[OutputHead],
    rows: slice = slice(None),
) -> LossReport:
    """The loss of supervised positions.

    Args:
        targets_P: rows of the heads, numbered consecutively across them.
        heads: output heads that share one softmax.
        rows: those of the last head that take part, and are numbered.
    """
    learning = torch.is_grad_enabled()

    def loss(hidden_PE: Tensor, *heads_VE: Tensor) -> Any:
        *others_VE, last_VE = heads_VE
        used_VE = [*others_VE, last_VE if rows == slice(None) else last_VE[rows]]
        parts_VE = [part_VE for head_VE in used_VE for part_VE in _aligned(head_VE)]
        return _WeightedCrossEntropy.apply(hidden_PE, targets_P, weights_P, learning, *parts_VE)

    loss_sum, losses_P = _with_weights(heads, hidden_PE, loss)
    return LossReport(loss_sum, weights_P.sum(), losses_P)


def _with_weights(heads: Sequence[OutputHead], hidden_PE: Tensor, use: Callable[..., Any]) -> Any:
    """Call `use(hidden, weight of every head...)` inside all heads."""
    if not heads:
        return use(hidden_PE)
    first, *others = heads

    def inside(hidden_PE: Tensor, weight_VE: Tensor) -> Any:
        return _with_weights(others, hidden_PE, lambda hidden, *weights: use(hidden, weight_VE, *weights))

    return first(hidden_PE, inside)


def _aligned(head_VE: Tensor) -> Sequence[Tensor]:
    """A head as parts that are multiplied separately: on a GPU, a multiple of 8 rows and the rest.

    The visual head has two more rows than there are codes; in one product, they would slow down all others.
    """
    rest = len(head_VE) % _ALIGNED
    if not head_VE.is_cuda or not rest:
        return [head_VE]
    return torch.split(head_VE, [len(head_VE) - rest, rest])


class _WeightedCrossEntropy(torch.autograd.Function):
    """(hidden, targets, weights, whether to differentiate, heads...) -> weighted sum, losses [P].

    Only the sum is differentiable, with respect to the hidden states and the trainable heads.
    """

    @staticmethod
    def forward(
        ctx: Any, hidden_PE: Tensor, targets_P: Tensor, weights_P: Tensor, learning: bool, *heads_VE: Tensor
    ) -> tuple[Tensor, Tensor]:
        needs_hidden, _, _, _, *needs_heads = (learning and needed for needed in ctx.needs_input_grad)
        losses_P = hidden_PE.new_empty(len(hidden_PE), dtype=torch.float32)
        grad_PE = torch.empty_like(hidden_PE) if needs_hidden else None
        grads_VE = [
            torch.zeros_like(head_VE, dtype=torch.float32) if needed else None
            for head_VE, needed in zip(heads_VE, needs_heads, strict=True)
        ]
        for piece, logits_pV in _logits(hidden_PE, heads_VE):
            losses_P[piece] = _differentiate(logits_pV, targets_P[piece], weights_P[piece])
            parts = [
                part_pV.to(hidden_PE.dtype)  # separately, so that its rows are aligned
                for part_pV in torch.split(logits_pV, [len(h) for h in heads_VE], dim=1)
            ]
            if grad_PE is not None:
                grad_PE[piece] = sum(_product(p, h).float() for p, h in zip(parts, heads_VE, strict=True))
            for part_pV, grad_VE in zip(parts, grads_VE, strict=True):
                if grad_VE is not None:
                    _add_product(grad_VE, part_pV, hidden_PE[piece])
        ctx.save_for_backward(grad_PE, *(None if g is None else g.to(hidden_PE.dtype) for g in grads_VE))
        ctx.mark_non_differentiable(losses_P)
        ctx.set_materialize_grads(False)
        return (losses_P * weights_P).sum(), losses_P

    @staticmethod
    @once_differentiable
    def backward(ctx: Any, upstream: Tensor | None, _losses: None) -> tuple[Tensor | None, ...]:
        grads = [None if g is None or upstream is None else g * upstream for g in ctx.saved_tensors]
        return grads[0], None, None, None, *grads[1:]


def _logits(hidden_PE: Tensor, heads_VE: Sequence[Tensor]) -> Iterator[tuple[slice, Tensor]]:
    """Pieces of the positions with their logits [p, V] in fp32, all in the same buffer."""
    limit = MAX_LOGITS if hidden_PE.device.type == "cpu" else MAX_LOGITS_GPU
    vocabulary = sum(map(len, heads_VE))
    size = max(1, min(len(hidden_PE), limit // vocabulary))
    buffer_pV = hidden_PE.new_empty(size, vocabulary, dtype=torch.float32)
    for at in range(0, len(hidden_PE), size):
        piece = slice(at, at + size)
        hidden_pE = hidden_PE[piece]
        logits_pV = buffer_pV[: len(hidden_pE)]
        if len(heads_VE) == 1 and hidden_pE.dtype == torch.float32:
            yield piece, torch.mm(hidden_pE, heads_VE[0].T, out=logits_pV)
        else:
            yield piece, torch.cat([_product(hidden_pE, head_VE.T) for head_VE in heads_VE], 1, out=logits_pV)


def _differentiate(logits_pV: Tensor, targets_p: Tensor, weights_p: Tensor) -> Tensor:
    """Losses [p]; overwrites the logits with the gradient of the weighted sum of the losses."""
    targets_p1 = targets_p[:, None]
    logits_pV -= logits_pV.amax(dim=1, keepdim=True)
    chosen_p = logits_pV.gather(1, targets_p1)[:, 0]
    sums_p = logits_pV.exp_().sum(dim=1)
    logits_pV *= (weights_p / sums_p)[:, None]
    logits_pV.scatter_add_(1, targets_p1, -weights_p[:, None])
    return sums_p.log() - chosen_p


def _product(a: Tensor, b: Tensor) -> Tensor:
    """Matrix product, in fp32 if the device supports it, so that nothing is rounded to half precision."""
    if (a.is_cuda or a.is_meta) and a.dtype != torch.float32:  # memory is counted on the meta device
        return torch.mm(a, b, out_dtype=torch.float32)
    return torch.mm(a, b)


def _add_product(grad_VE: Tensor, part_pV: Tensor, hidden_pE: Tensor) -> None:
    """Add a piece's contribution to a head's gradient, in fp32."""
    if hidden_pE.dtype == torch.float32:
        grad_VE.addmm_(part_pV.T, hidden_pE)
        return
    tiles = zip(torch.split(grad_VE, _ROWS), torch.split(part_pV, _ROWS, dim=1), strict=True)
    for grad_vE, part_pv in tiles:
        grad_vE += _product(part_pv.T, hidden_pE)
