"""Sample ids from logits with temperature, top-k and top-p. `sampling_options.py` declares the options.

Shapes: B samples, L positions of a sample, V ids.
"""

from __future__ import annotations

from dataclasses import dataclass

import torch
from torch import Tensor

from nextscale.model.transformer.generation.sampling_options import OPTIONS
from nextscale.model.transformer.generation.sampling_options import SamplingOptions as SamplingOptions

_MIN_TEMPERATURE = 1e-18
"""The temperature below which decoding is greedy, because dividing by it could overflow fp32."""


@dataclass(frozen=True)
class TextSampling:
    """The options for sampling text tokens.

    `top_k` keeps the most likely ids (0 or -1 keeps all), and `top_p` keeps the fewest ids with this total
    probability. A temperature of 0 is greedy decoding.
    """

    temperature: float = 1.0
    top_k: int = 0
    top_p: float = 1.0
    ids: int | None = None
    """The number of ids in the text tokenizer. Higher ids, which published models have, are never sampled."""
    end_id: int | None = None
    """An additional token that ends a document, such as the token that closes an answer in a dialogue."""

    def __post_init__(self) -> None:
        if not all(OPTIONS[name].allows(getattr(self, name)) for name in ("temperature", "top_k", "top_p")):
            raise ValueError(f"sampling options out of range: {self}")


def pick(logits_BLV: Tensor, uniforms_BL: Tensor, temperature: float, top_k: int, top_p: float) -> Tensor:
    """Sample ids [B, L] from logits by inverse transform sampling, with one given uniform number each.

    Each position depends only on its own logits and its own number. The axis L may be missing.
    """
    if temperature < _MIN_TEMPERATURE:
        temperature, top_k = 1.0, 1
    kept_BLV = None
    if 0 < top_k < logits_BLV.shape[-1]:  # The remaining steps are faster with fewer ids.
        kept_BLV = logits_BLV.topk(top_k, sorted=False).indices.sort().values
        logits_BLV = logits_BLV.gather(-1, kept_BLV)
    logits_BLV = logits_BLV.float()
    probabilities_BLV = (logits_BLV if temperature == 1 else logits_BLV / temperature).softmax(-1)
    if top_p < 1:
        probabilities_BLV = keep_likeliest(probabilities_BLV, top_p)
    cumulative_BLV = probabilities_BLV.cumsum_(-1)
    thresholds_BL1 = uniforms_BL[..., None] * cumulative_BLV[..., -1:]
    # Take the first id whose cumulative probability exceeds the threshold. It never has probability 0.
    drawn_BL1 = torch.searchsorted(cumulative_BLV, thresholds_BL1, right=True)
    drawn_BL1 = drawn_BL1.clamp(max=logits_BLV.shape[-1] - 1)
    return (drawn_BL1 if kept_BLV is None else kept_BLV.gather(-1, drawn_BL1)).squeeze(-1)


def keep_likeliest(probabilities: Tensor, top_p: float) -> Tensor:
    """Apply top-p filtering: zero all but the fewest most likely ids with total probability `top_p`.

    The result [..., V] keeps ties and is not renormalised. Sorting is avoided, as it would be the slowest
    step of a large scale. The smallest probability to keep is found by bisection over the bit patterns of
    fp32, which for positive numbers have the same order as the numbers.
    """
    low = torch.zeros(*probabilities.shape[:-1], 1, dtype=torch.int32, device=probabilities.device)
    high = probabilities.amax(-1, keepdim=True).view(torch.int32) + 1
    kept = torch.empty_like(probabilities)

    def at_least(bits: Tensor) -> Tensor:
        # On a CPU, a comparison with a float output is vectorised, unlike a boolean output and `where`.
        return torch.ge(probabilities, bits.view(torch.float32), out=kept).mul_(probabilities)

    for _ in range(31):
        middle = low + (high - low) // 2
        enough = at_least(middle).sum(-1, keepdim=True) >= top_p
        low, high = middle.where(enough, low), high.where(enough, middle)
    return at_least(low)
