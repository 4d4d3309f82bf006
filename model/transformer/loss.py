"""Compute the position-weighted cross-entropy over the unified vocabulary, without storing all logits.

The forward pass handles the positions in chunks, computing logits, losses and also the gradients of the
weighted sum. A chunk's logits are therefore computed once and then discarded, and the backward pass only
scales the gradients. The logits are stored in the dtype of the hidden states. On a GPU, torch's compiler
fuses their softmax, loss and gradient, which it computes in fp32. Losses and gradients are summed in fp32.

In fp16, the loss scale and the division by the step's weight arrive only in the backward pass. Until then the
gradients stay in fp32, because those of an unnormalised sum would overflow at any loss scale.

The loss is returned as a sum and a sum of weights, so that ranks with different packs can normalise by the
global sum.

Shapes: P supervised positions, p positions of one chunk, E hidden width, V rows of all heads together, v
rows of a part of a head, L layers, X experts, O distillation offsets.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from itertools import accumulate, pairwise
from typing import Any

import torch
from torch import Tensor, nn
from torch.autograd.function import once_differentiable

from nextscale.model.autocast import suspend_autocast
from nextscale.model.transformer.network.kernels import compiled_on_gpu
from nextscale.model.transformer.network.token_rows import TokenRows

MAX_LOGITS = 2**23
"""The maximum number of logits in a chunk on a CPU. With their gradients, they take 64 MiB in fp32."""
MAX_LOGITS_GPU = 2**28
"""The maximum number of logits in a chunk on a GPU.

Chunks must be large enough for their matrix products to outweigh the cost of adding to the heads' gradients.
"""

_ALIGNED = 64
"""The multiple to which the rows of the heads are padded, because tensor cores are slow at other sizes."""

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

    For joined packs, the rows of each pack follow those of the pack before it.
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
    offsets_PO: Tensor | None = None,
) -> LossReport:
    """Compute the weighted cross-entropy of the supervised positions, in chunks to limit memory use.

    The heads are multiplied in the dtype of the hidden states, with or without autocast.

    Args:
        targets_P: the target of each position, as a row index that runs consecutively across the heads.
        heads: the output heads, which share one softmax.
        rows: the rows of the last head that take part in the softmax and in the numbering of targets. A
            head with separately trained rows cannot be limited in this way.
        offsets_PO: the terms to add to the gradients of the hidden states, and then to those of the logits of
            the first head's trained rows, before the weights. They do not change the value of the loss.
    """
    learning = torch.is_grad_enabled()

    def loss(hidden_PE: Tensor, *heads_VE: Tensor) -> Any:
        *others_VE, last_VE = heads_VE
        used_VE = [*others_VE, last_VE if rows == slice(None) else last_VE[rows]]
        with suspend_autocast(hidden_PE):
            total, losses_P = _WeightedCrossEntropy.apply(hidden_PE, targets_P, weights_P, learning, *used_VE)
        if offsets_PO is None:
            return total, losses_P
        # Sharded rows exist only here, within the call of their head.
        logits = [(hidden_PE @ row_E)[:, None] for _, row_E in heads[0].iter_rows()]
        features_PO = torch.cat([hidden_PE, *logits], 1) if logits else hidden_PE
        pull = (features_PO * offsets_PO * weights_P[:, None]).sum()
        return total + (pull - pull.detach()), losses_P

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


def count_chunk_positions(vocabulary: int, device: torch.device) -> int:
    """Return the number of positions whose logits over a vocabulary are computed at once on a device."""
    size = max(1, (MAX_LOGITS if device.type == "cpu" else MAX_LOGITS_GPU) // vocabulary)
    return size - size % _ALIGNED or size


class _WeightedCrossEntropy(torch.autograd.Function):
    """The chunked cross-entropy, which computes its gradients already in the forward pass.

    It maps (hidden, targets, weights, whether to differentiate, heads...) to the weighted sum and the losses
    [P]. Only the sum is differentiable, with respect to the hidden states and the trainable heads.
    """

    @staticmethod
    def forward(
        ctx: Any, hidden_PE: Tensor, targets_P: Tensor, weights_P: Tensor, learning: bool, *parts_vE: Tensor
    ) -> tuple[Tensor, Tensor]:
        needs_hidden, _, _, _, *needs_parts = (learning and needed for needed in ctx.needs_input_grad)
        head_VE, bounds = _join_parts(parts_vE, hidden_PE.dtype)
        ctx.dtypes, ctx.gain, gained_P = [x.dtype for x in (hidden_PE, *parts_vE)], None, weights_P
        if hidden_PE.dtype == torch.float16 and len(weights_P):
            ctx.gain = _FP16_PEAK / weights_P.max().clamp(min=1)
            gained_P = weights_P * ctx.gain
        grad_PE = torch.zeros_like(hidden_PE, dtype=torch.float32) if needs_hidden else None
        blocks, grads_vE = _allocate_gradients(head_VE, bounds, needs_parts)

        def process_chunk(chunk: slice, targets_p: Tensor, weights_p: Tensor) -> Tensor:
            logits_pV = hidden_PE[chunk] @ head_VE.T
            if (used := bounds[-1][1]) < len(head_VE):
                logits_pV[:, used:].fill_(-torch.inf)
            if not (needs_hidden or blocks):
                compute: Callable[..., Tensor] = compiled_on_gpu(_compute_losses, logits_pV)
                return compute(logits_pV, targets_p)
            differentiate: Callable[..., Sequence[Tensor]] = compiled_on_gpu(_differentiate, logits_pV)
            losses_p, grad_pV, at_targets_p = differentiate(logits_pV, targets_p, weights_p)
            grad_pV.scatter_(1, targets_p[:, None], at_targets_p[:, None])
            if grad_PE is not None:
                _add_product(grad_PE[chunk], grad_pV, head_VE)
            for rows, block_vE in blocks:
                _add_product(block_vE, grad_pV[:, rows].T, hidden_PE[chunk])
            return losses_p

        size = count_chunk_positions(len(head_VE), hidden_PE.device)
        if len(hidden_PE) > size:
            chunks = [slice(at, at + size) for at in range(0, len(hidden_PE), size)]
            # As views, the arguments would be compiled for their offsets and for the shapes of their bases.
            losses_P = torch.cat(
                [process_chunk(one, targets_P[one].clone(), gained_P[one].clone()) for one in chunks]
            )
        elif len(hidden_PE):
            losses_P = process_chunk(slice(None), targets_P, gained_P)
        else:
            losses_P = hidden_PE.new_empty(0, dtype=torch.float32)
        ctx.save_for_backward(grad_PE, *grads_vE)
        ctx.mark_non_differentiable(losses_P)
        ctx.set_materialize_grads(False)
        return (losses_P * weights_P).sum(), losses_P

    @staticmethod
    @once_differentiable
    def backward(ctx: Any, upstream: Tensor | None, _losses: None) -> tuple[Tensor | None, ...]:
        if upstream is not None and ctx.gain is not None:
            upstream = upstream / ctx.gain
        grads = [
            None if grad is None or upstream is None else _scale(grad, upstream, dtype)
            for grad, dtype in zip(ctx.saved_tensors, ctx.dtypes, strict=True)
        ]
        return grads[0], None, None, None, *grads[1:]


def _scale(gradient: Tensor, factor: Tensor, dtype: torch.dtype) -> Tensor:
    """Multiply a gradient by a number, and round the result to `dtype` without a temporary copy."""
    return torch.mul(gradient, factor, out=torch.empty_like(gradient, dtype=dtype))


def _join_parts(parts_vE: Sequence[Tensor], dtype: torch.dtype) -> tuple[Tensor, list[tuple[int, int]]]:
    """Copy the parts of the heads into one matrix [V, E], padded with zeros, and return each part's rows.

    The copy costs far less than joining the parts' logits would.
    """
    bounds = list(pairwise(accumulate(map(len, parts_vE), initial=0)))
    used, width = bounds[-1][1], parts_vE[0].shape[1]
    head_VE = parts_vE[0].new_empty(used + -used % _ALIGNED, width, dtype=dtype)
    for part_vE, (start, stop) in zip(parts_vE, bounds, strict=True):
        head_VE[start:stop] = part_vE
    if used < len(head_VE):
        head_VE[used:].zero_()
    return head_VE, bounds


def _allocate_gradients(
    head_VE: Tensor, bounds: Sequence[tuple[int, int]], learns: Sequence[bool]
) -> tuple[list[tuple[slice, Tensor]], list[Tensor | None]]:
    """Allocate an fp32 gradient for the aligned rows around each part that learns. A frozen part has none.

    Returns:
        These blocks with their rows in the joined head, and each part's own rows of its block, or None.
    """
    blocks: list[tuple[slice, Tensor]] = []
    grads_vE: list[Tensor | None] = [None] * len(bounds)
    for number, (start, stop) in enumerate(bounds):
        if learns[number]:
            first, last = start - start % _ALIGNED, stop + -stop % _ALIGNED
            block_vE = head_VE.new_zeros(last - first, head_VE.shape[1], dtype=torch.float32)
            blocks.append((slice(first, last), block_vE))
            grads_vE[number] = block_vE[start - first : stop - first]
    return blocks, grads_vE


def _compute_losses(logits_pV: Tensor, targets_p: Tensor) -> Tensor:
    """Return the fp32 cross-entropy [p] of each position."""
    return -logits_pV.log_softmax(1, dtype=torch.float32).gather(1, targets_p[:, None])[:, 0]


def _differentiate(logits_pV: Tensor, targets_p: Tensor, weights_p: Tensor) -> tuple[Tensor, Tensor, Tensor]:
    """Return the losses [p], the weighted gradient [p, V] of the other logits, and that [p] of the targets.

    The caller writes the third result into the second. Here, that would keep the compiler from fusing.
    """
    log_pV = logits_pV.log_softmax(1, dtype=torch.float32)
    chosen_p = log_pV.gather(1, targets_p[:, None])[:, 0]
    grad_pV, at_targets_p = log_pV.exp_().mul_(weights_p[:, None]), chosen_p.expm1() * weights_p
    return -chosen_p, grad_pV.to(logits_pV.dtype), at_targets_p.to(logits_pV.dtype)


def _add_product(total: Tensor, left: Tensor, right: Tensor) -> None:
    """Add the product of two matrices to an fp32 matrix in place."""
    if left.dtype == torch.float32:
        total.addmm_(left, right)
    elif left.is_cuda:
        torch.addmm(total, left, right, out_dtype=torch.float32, out=total)
    elif left.dtype == torch.float16 and not left.is_meta:  # The product would overflow in fp16.
        total.addmm_(left.float(), right.float())
    elif not left.is_meta:  # Memory estimates use the meta device as a GPU, which allocates nothing here.
        total += left @ right
