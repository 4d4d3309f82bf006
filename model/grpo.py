"""Compute the GRPO loss on the first scales of generated images (paper 3.2.5, eqs. 2 to 5).

In group relative policy optimisation, the policy samples a group of images for each prompt. The advantage of
an image is its reward relative to its group, and the codes of images with a positive advantage become more
likely. Only the codes of the first scales are scored, because they decide the content and layout.

Shapes: N groups, G images of a group, R rewards, B images, P scored codes of an image, C = B * P, K scored
scales, V codes.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Literal

import torch
from torch import Tensor

from nextscale.model.scales import Grid
from nextscale.model.transformer.network.kernels import compiled_on_gpu

Box = tuple[float, float, float, float]
"""A box as (left, top, right, bottom), in fractions of an image's width and height."""

Ratio = Literal["code", "scale_mean", "scale"]
"""The unit over which the probability ratio between the new and the old policy is taken.

`code` uses one ratio per code. `scale_mean` uses the geometric mean over a scale's codes, and `scale` their
product. Eq. 5 has the product, which explodes or vanishes within a few steps on larger grids.
"""

_ROUNDING = 8 * torch.finfo(torch.float32).eps
"""The relative difference below which rewards count as equal. Reward models compute in fp32 at best."""

_MAX_EXPONENT = 20
"""The cap on log-ratios that prevents overflow. It is far beyond the range where ratios are clipped."""


@dataclass(frozen=True)
class Objective:
    """The hyperparameters of the GRPO loss: the kind of probability ratio, clipping, and the KL penalty."""

    ratio: Ratio = "code"
    clip: float = 0.2
    """The clipping range (epsilon in eq. 5). A ratio that has improved by more than this gets no gradient."""
    kl_weight: float = 0.0
    """The weight of the KL divergence from the reference model (beta in eq. 5)."""
    kl: Literal["exact", "k3"] = "exact"


@dataclass(frozen=True)
class PolicyLoss:
    """The GRPO loss and its statistics, summed over the scored codes of a batch of images.

    Add the sums up over all processes, and then divide them by `codes`.
    """

    loss_sum: Tensor
    """The sum of the loss to minimise: the KL penalty minus the clipped policy objective."""
    codes: Tensor
    clipped: Tensor
    """The number of codes whose ratio was clipped, so that the policy objective gives them no gradient."""
    kl_sum: Tensor
    entropy_sum: Tensor
    max_log_ratio: Tensor
    """The largest absolute difference between a code's log-probability now and when it was sampled."""


def add_losses(first: PolicyLoss, second: PolicyLoss) -> PolicyLoss:
    """Return the loss and the statistics of two batches together."""
    return PolicyLoss(
        loss_sum=first.loss_sum + second.loss_sum,
        codes=first.codes + second.codes,
        clipped=first.clipped + second.clipped,
        kl_sum=first.kl_sum + second.kl_sum,
        entropy_sum=first.entropy_sum + second.entropy_sum,
        max_log_ratio=first.max_log_ratio.maximum(second.max_log_ratio),
    )


def advantages(rewards_NG: Tensor, normalise: bool = True) -> Tensor:
    """Return the advantages [N, G]: each reward minus the mean of its group, optionally normalised (eq. 4).

    An image without a reward (NaN) gets NaN, and is left out of its group's statistics. If all rewards in a
    group are equal, all its advantages are 0.

    Args:
        normalise: divide by the group's standard deviation, as eq. 4 does. Without it, prompts that nearly
            always or nearly never succeed count less (Dr. GRPO, arXiv 2503.20783).
    """
    known_NG = ~rewards_NG.isnan()
    counts_N1 = known_NG.sum(1, keepdim=True)
    centred_NG = rewards_NG - rewards_NG.nansum(1, keepdim=True) / counts_N1
    deviation_N1 = (centred_NG.square().nansum(1, keepdim=True) / (counts_N1 - 1)).sqrt()
    # Equal rewards can differ by rounding errors, which normalisation must not amplify.
    scale_N1 = rewards_NG.nan_to_num().abs().amax(1, keepdim=True)
    same_N1 = ~(deviation_N1 > _ROUNDING * scale_N1)
    relative_NG = centred_NG / deviation_N1 if normalise else centred_NG
    return relative_NG.where(~same_N1, 0.0).where(known_NG, torch.nan)


def combined_advantages(rewards_RG: Tensor, weights_R: Tensor, normalise: bool = True) -> Tensor:
    """Compute the advantages of each reward within one group, and return their weighted sum per image: [G].

    An image that lacks any reward gets NaN and is left out for all rewards, so the advantages of the other
    images still sum to 0.
    """
    complete_RG = rewards_RG.where(~rewards_RG.isnan().any(0), torch.nan)
    weighted_RG = weights_R[:, None] * advantages(complete_RG, normalise)
    sum_G = weighted_RG.sum(0)
    return sum_G.masked_fill(sum_G.abs() < _ROUNDING * weighted_RG.abs().sum(0), 0)  # Rewards may cancel out.


def region_mask(boxes: Sequence[Box], grids: Sequence[Grid]) -> Tensor:
    """Return a mask [P] of the codes, over all grids in order, whose cells overlap any of the boxes.

    This maps the image region that a reward refers to onto the coarse scales (after arXiv 2601.02256).
    """
    masks = [torch.zeros(grid, dtype=torch.bool) for grid in grids]
    for mask_HW, (height, width) in zip(masks, grids, strict=True):
        for box in boxes:
            left, top, right, bottom = (min(max(edge, 0.0), 1.0) for edge in box)
            rows = slice(math.floor(top * height), math.ceil(bottom * height))
            mask_HW[rows, math.floor(left * width) : math.ceil(right * width)] = True
    return torch.cat([mask_HW.flatten() for mask_HW in masks])


def policy_loss(
    new_BPV: Tensor,
    drawn_BP: Tensor,
    old_BP: Tensor,
    advantages_B: Tensor,
    weights_K: Tensor,
    lengths: Sequence[int],
    objective: Objective,
    reference_BPV: Tensor | None = None,
    mask_BP: Tensor | None = None,
) -> PolicyLoss:
    """Compute the clipped GRPO loss with its KL penalty (the negative of eq. 5) for a batch of images.

    Divide the returned sum by the number of scored codes, and not by the sum of weights, which may be 0.

    Args:
        new_BPV: the logits of all codes under the current policy.
        drawn_BP: the codes that were sampled.
        old_BP: the log-probabilities of these codes when they were sampled.
        weights_K: the loss weight of each scored scale (k_t of eq. 2).
        lengths: the number of codes of each scored scale.
        reference_BPV: the logits of the reference model, for the KL penalty.
        mask_BP: which codes are scored. None scores all.
    """
    # A copy of the codes is compiled once, and a view again for each shape of its base.
    tensors = [new_BPV.flatten(0, 1), drawn_BP.flatten().clone()]
    tensors += [] if reference_BPV is None else [reference_BPV.flatten(0, 1)]
    reduced = compiled_on_gpu(_reduce_logits, tensors[0])(objective.kl, *tensors)
    new_BP, entropy_BP, kl_BP = (one_C.view_as(drawn_BP) for one_C in reduced)
    scored_BP = torch.ones_like(new_BP) if mask_BP is None else mask_BP.to(new_BP.dtype)
    log_ratio_BP = (new_BP - old_BP) * scored_BP
    # The axis T runs over codes or over scales. All kinds of ratio give the same gradient while the ratios
    # are 1.
    if objective.ratio == "code":
        log_ratio_BT, counts_BT = log_ratio_BP, scored_BP
        weights_T = torch.cat([weight.expand(size) for weight, size in zip(weights_K, lengths, strict=True)])
    else:
        log_ratio_BT, counts_BT = _sum_by_scale(log_ratio_BP, lengths), _sum_by_scale(scored_BP, lengths)
        weights_T = weights_K
    if objective.ratio == "scale":
        weights_BT = weights_T * (counts_BT > 0)
    else:
        log_ratio_BT, weights_BT = log_ratio_BT / counts_BT.clamp(min=1), weights_T * counts_BT
    ratio_BT, advantages_B1 = log_ratio_BT.clamp(max=_MAX_EXPONENT).exp(), advantages_B[:, None]
    free_BT = ratio_BT * advantages_B1
    clipped_BT = ratio_BT.clamp(1 - objective.clip, 1 + objective.clip) * advantages_B1
    gain = (torch.minimum(free_BT, clipped_BT) * weights_BT).sum()
    if reference_BPV is not None and objective.kl == "k3":
        # Weight by the importance ratio. Otherwise the gradient would be that of the opposite divergence, and
        # biased when the samples come from an older policy.
        kl_BP = kl_BP * (new_BP - old_BP).clamp(max=_MAX_EXPONENT).exp()
    kl_sum = (kl_BP * scored_BP).sum()
    return PolicyLoss(
        loss_sum=objective.kl_weight * kl_sum - gain,
        codes=scored_BP.sum(),
        clipped=((clipped_BT < free_BT) * counts_BT).sum(),
        kl_sum=kl_sum.detach(),
        entropy_sum=(entropy_BP * scored_BP).sum(),
        max_log_ratio=log_ratio_BP.detach().abs().max(),
    )


def _reduce_logits(
    kl: str, logits_CV: Tensor, drawn_C: Tensor, reference_CV: Tensor | None = None
) -> tuple[Tensor, Tensor, Tensor]:
    """Return each sampled code's log-probability, and the entropy and the KL divergence at its position: [C].

    This is all of the loss's work on logits. Compiled, it computes in fp32 without storing fp32 logits.
    """
    dtype = torch.promote_types(logits_CV.dtype, torch.float32)
    new_CV = logits_CV.log_softmax(-1, dtype=dtype)
    new_C, entropy_C = _gather_sampled(new_CV, drawn_C), torch.special.entr(new_CV.detach().exp()).sum(-1)
    if reference_CV is None:
        return new_C, entropy_C, torch.zeros_like(new_C)
    reference_CV = reference_CV.log_softmax(-1, dtype=dtype)
    if kl == "exact":
        return new_C, entropy_C, exact_kl(new_CV, reference_CV)
    return new_C, entropy_C, k3_kl(new_C, _gather_sampled(reference_CV, drawn_C))


def exact_kl(new_BPV: Tensor, reference_BPV: Tensor) -> Tensor:
    """Compute the policy's exact KL divergence [B, P] from the reference (eq. 5) from log-probabilities."""
    return (new_BPV.exp() * (new_BPV - reference_BPV)).sum(-1)


def k3_kl(new_BP: Tensor, reference_BP: Tensor) -> Tensor:
    """Estimate the KL divergence [B, P] from the log-probabilities of the sampled codes alone.

    This is the unbiased k3 estimator, r - 1 - log r with r = reference / new.
    """
    log_ratio_BP = (reference_BP - new_BP).clamp(max=_MAX_EXPONENT)
    return log_ratio_BP.expm1() - log_ratio_BP


def _gather_sampled(values_BPV: Tensor, drawn_BP: Tensor) -> Tensor:
    return values_BPV.gather(-1, drawn_BP[..., None])[..., 0]


def _sum_by_scale(values_BP: Tensor, lengths: Sequence[int]) -> Tensor:
    """Sum per-code values over the codes of each scale: [B, K]."""
    return torch.stack([scale_BL.sum(1) for scale_BL in torch.split(values_BP, list(lengths), dim=1)], dim=1)
