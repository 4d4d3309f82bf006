"""Compute the position-weighted cross-entropy over the unified vocabulary, without storing all logits.

The forward pass handles the positions in chunks, computing logits, losses and also the gradients of the
weighted sum. A chunk's logits are therefore computed once and then discarded, and the backward pass only
scales the gradients. Losses and the heads' gradients are summed in fp32, whatever the dtype of the weights.

In fp16, the loss scale and the division by the step's weight arrive only in the backward pass. Until then the
gradients stay in fp32, because those of an unnormalised sum would overflow at any loss scale.

The loss is returned as a sum and a sum of weights, so that ranks with different packs can normalise by the
global sum.

Shapes: P supervised positions, p positions of one chunk, E hidden width, V rows of a head or of all heads
together, L layers, X experts.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from typing import Any

import torch
from torch import Tensor, nn
from torch.autograd.function import once_differentiable

from nextscale.model.autocast import suspend_autocast
from nextscale.model.transformer.network.token_rows import TokenRows

MAX_LOGITS = 2**24
"""The maximum number of logits in memory at once on a CPU: 64 MiB in fp32."""
MAX_LOGITS_GPU = 2**28
"""The maximum number of logits in memory at once on a GPU.

Chunks must be large enough for their matrix products to outweigh the cost of adding to the heads' gradients.
"""
_ROWS = 2**14
"""The number of vocabulary rows of an output head whose gradient is computed at once in half precision.

Each such slice is added to the head's fp32 gradient before the next is computed.
"""

_ALIGNED = 8
"""The number of which a head's rows must be a multiple for fast products on a GPU.

Tensor cores are fast only if rows start at multiples of 16 bytes, which is 8 numbers in half precision.
"""

_FP16_PEAK = 2.0**15
"""The value to which the largest possible gradient of a logit is raised in fp16.

Most probabilities in a large vocabulary are below fp16's smallest normal number, 6e-5.
"""

UseWeight = Callable[..., Any]


@dataclass(frozen=True)
class LossReport:
    """The weighted loss sum and the weight sum of one batch, with per-position losses for logging.

    The loss of a step is the sum of `loss_sum` divided by the sum of `weight_sum`, both over all ranks.
    """

    loss_sum: Tensor
    weight_sum: Tensor
    losses_P: Tensor
    """The unweighted fp32 loss of each supervised position, without a gradient, for computing metrics."""
    loads_LX: Tensor | None = None
    """The number of non-padding positions that each expert of each layer processed. None for a dense model.
    """


class OutputHead(TokenRows, nn.Linear):
    """A linear layer that maps hidden states to the logits of one part of the vocabulary."""

    def __init__(self, hidden: int, rows: int) -> None:
        super().__init__(hidden, rows, bias=False)

    def forward(self, hidden: Tensor, use: UseWeight | None = None) -> Any:
        """Return the logits [..., V] of hidden states [..., E] or, if given, `use(hidden, *parts)`.

        A sharded weight is gathered only while its module is being called, so any other computation with the
        weight [V, E] must go through `use`, which gets the parts that `split_weight` returns.
        """
        if use is not None:
            return use(hidden, *self.split_weight())
        if not self.trained_ids:
            return super().forward(hidden)
        return torch.cat([nn.functional.linear(hidden, part_VE) for part_VE in self.split_weight()], dim=-1)


def weighted_loss(
    hidden_PE: Tensor,
    targets_P: Tensor,
    weights_P: Tensor,
    heads: Sequence[OutputHead],
    rows: slice = slice(None),
) -> LossReport:
    """Compute the weighted cross-entropy of the supervised positions, in chunks to limit memory use.

    The heads are multiplied in the dtype of the hidden states, with or without autocast.

    Args:
        targets_P: the target of each position, as a row index that runs consecutively across the heads.
        heads: the output heads, which share one softmax.
        rows: the rows of the last head that take part in the softmax and in the numbering of targets. A
            head with separately trained rows cannot be limited in this way.
    """
    learning = torch.is_grad_enabled()

    def loss(hidden_PE: Tensor, *heads_VE: Tensor) -> Any:
        *others_VE, last_VE = heads_VE
        used_VE = [*others_VE, last_VE if rows == slice(None) else last_VE[rows]]
        parts_VE = [part_VE for head_VE in used_VE for part_VE in _split_aligned(head_VE.to(hidden_PE.dtype))]
        with suspend_autocast(hidden_PE):
            return _WeightedCrossEntropy.apply(hidden_PE, targets_P, weights_P, learning, *parts_VE)

    loss_sum, losses_P = _call_with_gathered_weights(heads, hidden_PE, loss)
    return LossReport(loss_sum, weights_P.sum(), losses_P)


def _call_with_gathered_weights(
    heads: Sequence[OutputHead], hidden_PE: Tensor, use: Callable[..., Any]
) -> Any:
    """Call `use(hidden, *weights)` inside nested calls of all heads, so that sharded weights are gathered."""
    if not heads:
        return use(hidden_PE)
    first, *others = heads

    def inside(hidden_PE: Tensor, *parts_VE: Tensor) -> Any:
        return _call_with_gathered_weights(
            others, hidden_PE, lambda hidden, *weights: use(hidden, *parts_VE, *weights)
        )

    return first(hidden_PE, inside)


def _split_aligned(head_VE: Tensor) -> Sequence[Tensor]:
    """Split a head's weight on a GPU into a multiple of 8 rows and the remainder, to multiply separately.

    The visual head has two more rows than there are codes. In one product, those two would slow down all
    others.
    """
    rest = len(head_VE) % _ALIGNED
    if not head_VE.is_cuda or rest in (0, len(head_VE)):
        return [head_VE]
    return torch.split(head_VE, [len(head_VE) - rest, rest])


class _WeightedCrossEntropy(torch.autograd.Function):
    """The chunked cross-entropy, which computes its gradients already in the forward pass.

    It maps (hidden, targets, weights, whether to differentiate, heads...) to the weighted sum and the losses
    [P]. Only the sum is differentiable, with respect to the hidden states and the trainable heads.
    """

    @staticmethod
    def forward(
        ctx: Any, hidden_PE: Tensor, targets_P: Tensor, weights_P: Tensor, learning: bool, *heads_VE: Tensor
    ) -> tuple[Tensor, Tensor]:
        needs_hidden, _, _, _, *needs_heads = (learning and needed for needed in ctx.needs_input_grad)
        losses_P = hidden_PE.new_empty(len(hidden_PE), dtype=torch.float32)
        ctx.dtype, ctx.gain, kept, gained_P = hidden_PE.dtype, None, hidden_PE.dtype, weights_P
        if hidden_PE.dtype == torch.float16 and len(weights_P):
            ctx.gain = _FP16_PEAK / weights_P.max().clamp(min=1)
            kept, gained_P = torch.float32, weights_P * ctx.gain
        grad_PE = torch.empty_like(hidden_PE, dtype=kept) if needs_hidden else None
        grads_VE = [
            torch.zeros_like(head_VE, dtype=torch.float32) if needed else None
            for head_VE, needed in zip(heads_VE, needs_heads, strict=True)
        ]
        for piece, logits_pV in _logits(hidden_PE, heads_VE):
            losses_P[piece] = _differentiate(logits_pV, targets_P[piece], gained_P[piece])
            parts = [
                part_pV.to(hidden_PE.dtype)  # Convert each part separately, so that its rows are aligned.
                for part_pV in torch.split(logits_pV, [len(h) for h in heads_VE], dim=1)
            ]
            if grad_PE is not None:
                grad_PE[piece] = sum(_product(p, h).float() for p, h in zip(parts, heads_VE, strict=True))
            for part_pV, grad_VE in zip(parts, grads_VE, strict=True):
                if grad_VE is not None:
                    _add_product(grad_VE, part_pV, hidden_PE[piece])
        ctx.save_for_backward(grad_PE, *(None if g is None else g.to(kept) for g in grads_VE))
        ctx.mark_non_differentiable(losses_P)
        ctx.set_materialize_grads(False)
        return (losses_P * weights_P).sum(), losses_P

    @staticmethod
    @once_differentiable
    def backward(ctx: Any, upstream: Tensor | None, _losses: None) -> tuple[Tensor | None, ...]:
        if upstream is not None and ctx.gain is not None:
            upstream = upstream / ctx.gain
        grads = [
            None if g is None or upstream is None else _scale(g, upstream, ctx.dtype)
            for g in ctx.saved_tensors
        ]
        return grads[0], None, None, None, *grads[1:]


def _scale(gradient: Tensor, factor: Tensor, dtype: torch.dtype) -> Tensor:
    """Multiply a gradient by a number, and round the result to `dtype` without a temporary copy."""
    return torch.mul(gradient, factor, out=torch.empty_like(gradient, dtype=dtype))


def _logits(hidden_PE: Tensor, heads_VE: Sequence[Tensor]) -> Iterator[tuple[slice, Tensor]]:
    """Yield each chunk of positions as a slice with its fp32 logits [p, V]. All chunks reuse one buffer."""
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
    """Return the cross-entropy [p] of each position, and overwrite the logits with the weighted gradient."""
    targets_p1 = targets_p[:, None]
    logits_pV -= logits_pV.amax(dim=1, keepdim=True)
    chosen_p = logits_pV.gather(1, targets_p1)[:, 0]
    sums_p = logits_pV.exp_().sum(dim=1)
    logits_pV *= (weights_p / sums_p)[:, None]
    logits_pV.scatter_add_(1, targets_p1, -weights_p[:, None])
    return sums_p.log() - chosen_p


def _product(a: Tensor, b: Tensor) -> Tensor:
    """Multiply two matrices, with an fp32 result on a GPU, so that it is not rounded to half precision."""
    # Memory estimates use the meta device as a GPU.
    if (a.is_cuda or a.is_meta) and a.dtype != torch.float32:
        return torch.mm(a, b, out_dtype=torch.float32)
    if a.dtype == torch.float16:  # A CPU has no `out_dtype`, and the sum would overflow in fp16.
        return torch.mm(a.float(), b.float())
    return torch.mm(a, b)


def _add_product(grad_VE: Tensor, part_pV: Tensor, hidden_pE: Tensor) -> None:
    """Add one chunk's contribution to the gradient of a head's weight, in fp32."""
    if hidden_pE.dtype == torch.float32:
        grad_VE.addmm_(part_pV.T, hidden_pE)
        return
    tiles = zip(torch.split(grad_VE, _ROWS), torch.split(part_pV, _ROWS, dim=1), strict=True)
    for grad_vE, part_pv in tiles:
        grad_vE += _product(part_pv.T, hidden_pE)
