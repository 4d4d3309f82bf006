"""Sampling ids from logits: temperature, top-k, top-p, and guidance over the scales of an image.

Shapes: B samples, L positions of a sample, V ids.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Literal

import torch
from torch import Tensor

Branch = Literal["everything", "images", "nothing"]
"""What a row of a document sees of its context."""


@dataclass(frozen=True)
class TextSampling:
    """How text is sampled.

    `top_k` keeps the most likely ids (0: all; 1: greedy), `top_p` the fewest with this total probability.
    """

    temperature: float = 1.0
    top_k: int = 0
    top_p: float = 1.0
    ids: int | None = None
    """Number of ids in the text tokenizer; published models have more rows than that."""
    end_id: int | None = None
    """What ends a document, besides the model's own end token: the token after an answer, in dialogues."""

    def __post_init__(self) -> None:
        if self.temperature <= 0 or self.top_k < 0 or not 0 < self.top_p <= 1:
            raise ValueError(f"sampling options out of range: {self}")


@dataclass(frozen=True)
class SamplingOptions:
    """How the codes of an image are sampled.

    With only text as context, logits are unconditional + guidance * (conditional - unconditional), divided by
    the temperature; a guidance of 1 has no effect. If the context has images, too, an additional branch sees
    only the images, and `image_guidance` sets their weight (see `branch_weights`).

    Guidance and temperature change linearly from the first scale to the last: coarse codes decide what a
    picture shows, fine ones fill in the details. `top_k` keeps the most likely codes (0: all), `top_p` the
    fewest with this total probability.
    """

    guidance: float = 2.0
    final_guidance: float | None = None
    """Guidance at the last scale; None: as at the first."""
    image_guidance: float | None = None
    """Guidance for images in the context; None: same as for text."""
    unguided_scales: int = 0
    """How many of the last scales are sampled without guidance, at half the cost."""
    temperature: float = 1.0
    final_temperature: float | None = None
    """Temperature at the last scale; None: as at the first."""
    top_k: int = 0
    top_p: float = 1.0
    skipped_scales: int = 0
    """How many of the last scales are left out; the others get the codes that they have in the whole image.
    Images stay whole if their document may go on."""

    def __post_init__(self) -> None:
        guidances = (self.guidance, self.final_guidance, self.image_guidance)
        if (
            min(g for g in guidances if g is not None) < 0
            or min(self.temperature, self.temperature_at(1.0)) <= 0
            or min(self.unguided_scales, self.skipped_scales, self.top_k) < 0
            or not 0 < self.top_p <= 1
        ):
            raise ValueError(f"sampling options out of range: {self}")

    def temperature_at(self, progress: float) -> float:
        """The temperature of a scale, given its progress from 0 (first scale) to 1 (last scale)."""
        return _between(self.temperature, self.final_temperature, progress)

    def branch_weights(self, scale: int, scales: int, reads_images: bool) -> dict[Branch, float]:
        """The weight of each branch in the logits of a scale, from 1 to `scales`; zero weights are left out.

        Branches see everything, only the images, or nothing. They are weighted as in InstructPix2Pix (arXiv
        2211.09800, eq. 3): nothing + image_guidance * (images - nothing) + guidance * (everything - images).
        """
        if scale > scales - self.unguided_scales:
            return {"everything": 1.0}
        guidance = _between(self.guidance, self.final_guidance, scale_progress(scale, scales))
        images = guidance if self.image_guidance is None or not reads_images else self.image_guidance
        weights: dict[Branch, float] = {
            "everything": guidance, "images": images - guidance, "nothing": 1.0 - images
        }  # fmt: skip
        return {branch: weight for branch, weight in weights.items() if weight}


def scale_progress(scale: int, scales: int) -> float:
    """0 at the first scale, 1 at the last."""
    return (scale - 1) / max(1, scales - 1)


def draw(
    logits_BLV: Tensor,
    temperature: float,
    top_k: int,
    top_p: float,
    generators: Sequence[torch.Generator],
) -> Tensor:
    """Draw ids [B, L] in fp32, each sample with its own generator."""
    uniforms_BL = _uniforms(generators, logits_BLV.shape[1], logits_BLV.device)
    return _pick(logits_BLV, uniforms_BL, temperature, top_k, top_p)


def _uniforms(generators: Sequence[torch.Generator], length: int, device: torch.device) -> Tensor:
    """Random numbers [B, L] in [0, 1). They are drawn on the CPU, so that they are the same on any device."""
    return torch.stack([torch.rand(length, generator=g) for g in generators]).to(device, non_blocking=True)


def _pick(logits_BLV: Tensor, uniforms_BL: Tensor, temperature: float, top_k: int, top_p: float) -> Tensor:
    """The ids [B, L] that random numbers select. Each position depends only on its own logits and number."""
    kept_BLV = None
    if 0 < top_k < logits_BLV.shape[-1]:  # what follows is faster for fewer ids
        kept_BLV = logits_BLV.topk(top_k, sorted=False).indices.sort().values
        logits_BLV = logits_BLV.gather(-1, kept_BLV)
    logits_BLV = logits_BLV.float()
    probabilities_BLV = (logits_BLV if temperature == 1 else logits_BLV / temperature).softmax(-1)
    if top_p < 1:
        probabilities_BLV = keep_likeliest(probabilities_BLV, top_p)
    cumulative_BLV = probabilities_BLV.cumsum_(-1)
    thresholds_BL1 = uniforms_BL[..., None] * cumulative_BLV[..., -1:]
    # The first id whose cumulative probability exceeds the threshold; one of probability 0 never does.
    drawn_BL1 = torch.searchsorted(cumulative_BLV, thresholds_BL1, right=True)
    drawn_BL1 = drawn_BL1.clamp(max=logits_BLV.shape[-1] - 1)
    return (drawn_BL1 if kept_BLV is None else kept_BLV.gather(-1, drawn_BL1)).squeeze(-1)


def keep_likeliest(probabilities: Tensor, top_p: float) -> Tensor:
    """Zero all but the fewest most likely ids with total probability `top_p`; ties are kept: [..., V].

    Sorting is avoided, as it would be the slowest step of a large scale. The smallest probability to keep is
    found by bisection over the bit patterns of fp32, which for positive numbers have the same order.
    """
    low = torch.zeros(*probabilities.shape[:-1], 1, dtype=torch.int32, device=probabilities.device)
    high = probabilities.amax(-1, keepdim=True).view(torch.int32) + 1
    kept = torch.empty_like(probabilities)

    def at_least(bits: Tensor) -> Tensor:
        # A comparison into floats is vectorised on a CPU; one into booleans, and `where`, are not.
        return torch.ge(probabilities, bits.view(torch.float32), out=kept).mul_(probabilities)

    for _ in range(31):
        middle = low + (high - low) // 2
        enough = at_least(middle).sum(-1, keepdim=True) >= top_p
        low, high = middle.where(enough, low), high.where(enough, middle)
    return at_least(low)


def _between(first: float, last: float | None, progress: float) -> float:
    return first + ((first if last is None else last) - first) * progress
