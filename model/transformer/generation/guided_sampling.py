"""Turn the hidden states of a scale into sampled codes: apply the head, guidance and sampling in chunks.

Chunks limit memory use. With 32,768 codes, the logits of the last scale at 1024x1024 take 0.5 GiB for each
row and each copy.

Shapes: R rows, B documents, L codes of a scale, C codes of a chunk, V codes, E hidden width, X either V or E.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from itertools import groupby

import torch
from torch import Tensor

from nextscale.model.transformer.generation.chunks import position_chunks
from nextscale.model.transformer.generation.sampling import SamplingOptions, _pick
from nextscale.model.transformer.model import NextScaleTransformer

_SMALL_CODEBOOK = 1024
"""The largest codebook size for which guidance is applied to the logits instead of the hidden states.

The head is linear, so guiding the hidden states lets it run on one row per document. That rounds differently,
and gains little for a small codebook. Small models therefore guide their logits, which keeps the images of
existing seeds unchanged.
"""

_Run = tuple[slice, slice, float]
"""A slice of batch rows that share a guidance weight, the slice of their documents, and that weight.

With classifier-free guidance, each document has several rows, whose logits are summed with these weights.
"""


@dataclass(frozen=True)
class GuidedStates:
    """The final hidden states of one scale in every branch of classifier-free guidance, for a batch.

    Each row is one branch of one document, and comes with that document's index and the branch's weight. A
    document's logits are the weighted sum of the logits of its rows.
    """

    hidden_RLE: Tensor
    documents: Sequence[int]
    """The index of the document for each row of hidden states. A document has one row per guidance branch."""
    weights: Sequence[float]


@dataclass(frozen=True)
class Drawn:
    """The result of sampling a scale: its codes, the extremes of its logits, and optionally the logits."""

    codes_BL: Tensor
    extremes: list[Tensor]
    """The smallest and the largest logit of each chunk. All logits are finite if these scalars are."""
    logits_BLV: Tensor | None


def draw_scale(
    model: NextScaleTransformer,
    states: GuidedStates,
    uniforms_BL: Tensor,
    temperature: float,
    sampling: SamplingOptions,
    keeps_logits: bool,
) -> Drawn:
    """Apply the output head and guidance to a scale's states, and sample one code per uniform random number.

    This function never makes the CPU wait for a GPU.
    """
    (documents, length), hidden_RLE, runs = uniforms_BL.shape, states.hidden_RLE, list(_runs(states))
    size = model.config.codebook_size
    guides_first = size > _SMALL_CODEBOOK
    codes, extremes, kept = list[Tensor](), list[Tensor](), list[Tensor]()
    for chunk in position_chunks(
        length, size * (documents if guides_first else len(hidden_RLE)), hidden_RLE.device
    ):
        if guides_first:
            mixed_BCE = _apply_guidance(hidden_RLE[:, chunk], runs, documents)
            mixed_BCV = model.code_logits(mixed_BCE.to(hidden_RLE.dtype)).float()
        else:
            mixed_BCV = _apply_guidance(model.code_logits(hidden_RLE[:, chunk].contiguous()), runs, documents)
        codes.append(_pick(mixed_BCV, uniforms_BL[:, chunk], temperature, sampling.top_k, sampling.top_p))
        extremes += mixed_BCV.aminmax()
        if keeps_logits:
            kept.append(mixed_BCV)
    return Drawn(_join_chunks(codes), extremes, _join_chunks(kept) if kept else None)


def _join_chunks(chunks: list[Tensor]) -> Tensor:
    return chunks[0] if len(chunks) == 1 else torch.cat(chunks, dim=1)


def _apply_guidance(x_RCX: Tensor, runs: Sequence[_Run], documents: int) -> Tensor:
    """Apply guidance by summing each document's rows with their weights, in fp32: [B, C, X]."""
    if [weight for *_, weight in runs] == [1] and len(x_RCX) == documents:  # There is no guidance.
        return x_RCX.float()
    mixed_BCX = x_RCX.new_zeros(documents, *x_RCX.shape[1:], dtype=torch.float32)
    for rows, owners, weight in runs:
        if x_RCX.is_cuda:  # This is one kernel instead of three, but rounds differently.
            mixed_BCX[owners].add_(x_RCX[rows], alpha=weight)
        else:
            mixed_BCX[owners].add_(x_RCX[rows].float() * weight)
    return mixed_BCX


def _runs(states: GuidedStates) -> Iterator[_Run]:
    documents, weights = states.documents, states.weights
    for (_, weight), group in groupby(range(len(weights)), lambda row: (documents[row] - row, weights[row])):
        rows = list(group)
        yield slice(rows[0], rows[-1] + 1), slice(documents[rows[0]], documents[rows[-1]] + 1), weight
