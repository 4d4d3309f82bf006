"""Count the FLOPs of an image, both by the paper's analysis (A.2) and for the real architecture.

The paper counts a textbook layer of width h: 12 h^2 for each query and 4 h for each (query, key) pair (eqs. 6
to 8), summed over the forward passes that generate an image (eqs. 9 and 10). Its text and its numbers
disagree on what these passes are, so `readings` counts each interpretation. `generation_flops` and
`training_flops` count this repository's model, as the packing cost model does.

A pass is (s_q, s_kv): the number of queries in one forward pass, and the number of keys that each attends to.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

import numpy as np

from nextscale.model.scales import TABLE_14_STEPS, ScaleSchedule, square
from nextscale.model.transformer.config import TransformerConfig
from nextscale.model.transformer.sequence.cost import document_flops, feed_forward_weights, flops_per_pair
from nextscale.model.transformer.sequence.layout import ImagePart, Part, TextPart

Pass = tuple[int, int]

LEVELS = {256: 12, 512: 16, 1024: 18}
"""The number of scales of a square image at each of the paper's resolution levels (A.1)."""

PRINTED_PREFIX = 100
"""The prompt length in tokens that reproduces the FLOP count printed in the paper's eq. 10.

The paper's analysis of FLOPs (A.2) does not mention a prompt.
"""


@dataclass(frozen=True)
class LayerCost:
    """The FLOPs of one textbook layer as a polynomial in its width h: `square` * h^2 + `linear` * h."""

    square: int
    linear: int

    @property
    def tokens(self) -> int:
        """The total number of queries in all forward passes."""
        return self.square // layer_flops(1, 0, 1)

    @property
    def pairs(self) -> int:
        """The total number of (query, key) pairs in all forward passes."""
        return self.linear // 4

    def flops(self, hidden: int) -> int:
        """Return the FLOPs of the layer at the width `hidden`."""
        return self.square * hidden**2 + self.linear * hidden


PRINTED_MMDIT = LayerCost(884_736, 1_207_959_552)
"""The per-layer cost of MMDiT as printed in the paper, on the right-hand side of eq. 9."""
PRINTED_NEXTFLOW = LayerCost(122_208, 256_215_912)
"""The per-layer cost of NextFlow as printed in the paper, on the right-hand side of eq. 10."""


@dataclass(frozen=True)
class Reading:
    """A named interpretation of the paper's ambiguous FLOP formula for an image (eq. 10), with its cost.

    Interpretations differ in the forward passes that they sum over, such as with or without a prompt.
    """

    name: str
    cost: LayerCost


def attention_flops(queries: int, keys: int, hidden: int) -> int:
    """Return the FLOPs of a textbook attention layer (eq. 6).

    Each query takes four h x h projections, and each (query, key) pair takes a score and a weighted value.
    """
    return 8 * queries * hidden**2 + 4 * queries * keys * hidden


def feed_forward_flops(queries: int, hidden: int) -> int:
    """Return the FLOPs of the paper's feed-forward layer, which has two h x h matrices (eq. 7).

    A standard feed-forward layer is four times as wide inside, and would take 16 s_q h^2.
    """
    return 4 * queries * hidden**2


def layer_flops(queries: int, keys: int, hidden: int) -> int:
    """Return the FLOPs of a textbook layer: attention (eq. 6) plus feed-forward (eq. 7), as in eq. 8."""
    return attention_flops(queries, keys, hidden) + feed_forward_flops(queries, hidden)


def layer_cost(passes: Sequence[Pass]) -> LayerCost:
    """Sum a textbook layer's FLOPs over forward passes, as a polynomial in its width (eqs. 9 and 10)."""
    return LayerCost(
        sum(layer_flops(queries, 0, 1) for queries, _ in passes),
        sum(4 * queries * keys for queries, keys in passes),
    )


def cached_passes(lengths: Sequence[int], own: bool = True) -> list[Pass]:
    """Return the numbers of queries and keys in each forward pass with a key-value cache, as in eq. 10.

    Args:
        lengths: the number of new tokens in each pass. Only these tokens are computed.
        own: whether a pass's keys (s_kv) include its own tokens, as in attention, or only earlier tokens.

    Raises:
        ValueError: a length is negative.
    """
    if any(length < 0 for length in lengths):
        raise ValueError(f"a pass computes 0 or more tokens, got {min(lengths)}")
    passes, seen = [], 0
    for length in lengths:
        passes.append((length, seen + length if own else seen))
        seen += length
    return passes


def uniform_sides(last: int, steps: int) -> tuple[int, ...]:
    """Return `steps` grid sides that grow linearly from 1 to `last`, rounded (Figure 24's uniform steps)."""
    return tuple(round(1 + (last - 1) * step / (steps - 1)) for step in range(steps))


def flops_ratio(mmdit: LayerCost, nextflow: LayerCost, hidden: int) -> float:
    """Return the FLOPs of MMDiT divided by those of NextFlow, for the same number of layers (eq. 11)."""
    return mmdit.flops(hidden) / nextflow.flops(hidden)


def level_schedule(level: int) -> ScaleSchedule:
    """Return the paper's schedule of square grids (Table 14) for the resolution 256, 512 or 1024.

    Raises:
        ValueError: the level is unknown.
    """
    if level not in LEVELS:
        raise ValueError(f"unknown level {level}; choose from {', '.join(map(str, LEVELS))}")
    return square(TABLE_14_STEPS[: LEVELS[level]], cell=16)


def mmdit_passes(schedule: ScaleSchedule) -> list[Pass]:
    """Return the forward passes of MMDiT (eq. 9) for an image with the schedule's last grid.

    There is one denoising step per scale. Every step computes all tokens, and each token attends to all.
    """
    tokens = schedule.lengths[-1]
    return [(tokens, tokens)] * len(schedule.lengths)


def mmdit_cost(schedule: ScaleSchedule) -> LayerCost:
    """Return MMDiT's cost per layer for generating an image of this schedule's size (eq. 9)."""
    return layer_cost(mmdit_passes(schedule))


def readings(schedule: ScaleSchedule, prefix: int = PRINTED_PREFIX) -> tuple[Reading, ...]:
    """Return NextFlow's per-layer FLOPs for one image under four interpretations of the paper's eq. 10.

    They differ in whether a prompt is counted, whether a scale attends to itself, and whether the grids are
    the schedule's or grow uniformly. The equation's text, its numbers and Figure 24 suggest them.

    Args:
        prefix: the number of prompt tokens, which are computed in one pass before the first scale.
    """
    lengths = schedule.lengths
    uniform = [side**2 for side in uniform_sides(schedule.grids[-1][0], len(lengths))]
    return (
        Reading(f"prompt of {prefix:,}, own step included", layer_cost(cached_passes([prefix, *lengths]))),
        Reading("Table 14 alone, own step included", layer_cost(cached_passes(lengths))),
        Reading("Table 14 alone, own step excluded", layer_cost(cached_passes(lengths, own=False))),
        Reading(f"prompt of {prefix:,}, uniform steps", layer_cost(cached_passes([prefix, *uniform]))),
    )


@dataclass(frozen=True)
class PositionFlops:
    """The forward FLOPs of one position: in all attention projections and feed-forward layers, and the head.

    The head is counted over the whole vocabulary.
    """

    projections: int
    feed_forward: int
    head: int

    @property
    def layers(self) -> int:
        """The FLOPs of the projections and the feed-forward layers together, without the output head."""
        return self.projections + self.feed_forward


def position_flops(config: TransformerConfig) -> PositionFlops:
    """Return the forward FLOPs of one position, split into attention projections, SwiGLU and the head.

    The parts add up to `cost.flops_per_position`.
    """
    c = config
    projections = 2 * c.hidden * (c.heads + c.kv_heads) * c.head_width
    feed_forward = feed_forward_weights(c)
    return PositionFlops(2 * c.layers * projections, 2 * c.layers * feed_forward, 2 * c.hidden * c.vocabulary)


@dataclass(frozen=True)
class ModelFlops:
    """A model's forward FLOPs, split into the layers' matrices, attention pairs and the output head."""

    matrices: float
    attention: float
    head: float = 0.0

    @property
    def layers(self) -> float:
        """The FLOPs of the layers' matrices and attention together, without the output head."""
        return self.matrices + self.attention

    @property
    def total(self) -> float:
        """The total FLOPs of the layers and the output head."""
        return self.layers + self.head


def model_flops(config: TransformerConfig, passes: Sequence[Pass], logits: int = 0) -> ModelFlops:
    """Return the FLOPs of forward passes through the real model, with `logits` output logits in total."""
    queries = sum(queries for queries, _ in passes)
    pairs = sum(queries * keys for queries, keys in passes)
    matrices = float(position_flops(config).layers * queries)
    return ModelFlops(matrices, flops_per_pair(config) * pairs, 2.0 * config.hidden * logits)


def textbook_flops(config: TransformerConfig, passes: Sequence[Pass]) -> ModelFlops:
    """Return the FLOPs of forward passes through textbook layers (eq. 8), without an output head.

    The number and width of the layers are taken from `config`.
    """
    cost, hidden = layer_cost(passes), config.hidden
    return ModelFlops(
        float(config.layers * cost.square * hidden**2), float(config.layers * cost.linear * hidden)
    )


def generation_passes(schedule: ScaleSchedule, prefix: int) -> list[Pass]:
    """Return the forward passes that generate an image with a cache: one per prompt token and per scale."""
    if prefix < 0:
        raise ValueError(f"a prompt has 0 or more tokens, got {prefix}")
    return cached_passes([*[1] * prefix, *schedule.lengths])


def generation_flops(
    config: TransformerConfig, schedule: ScaleSchedule, prefix: int = 0, *, codes_only: bool = False
) -> ModelFlops:
    """Return the FLOPs of generating one image without guidance.

    Guidance adds the cost of an image without a prompt. The connector of the visual inputs is not counted; it
    takes 2 h^2 per token, 0.2% of a 7B model.

    Args:
        prefix: the number of prompt tokens.
        codes_only: count only the code logits at image tokens, which is all that sampling needs. Otherwise
            count the whole vocabulary at every position, as the packing cost model does.
    """
    logits = schedule.tokens * config.codebook_size
    if not codes_only:
        logits = (prefix + schedule.tokens) * config.vocabulary
    return model_flops(config, generation_passes(schedule, prefix), logits)


def training_flops(
    config: TransformerConfig, schedule: ScaleSchedule, prefix: int = 0, *, recompute: bool = False
) -> float:
    """Return the FLOPs of training on one captioned image: the forward pass, plus twice that backward.

    Args:
        prefix: the number of tokens in the caption.
        recompute: use gradient checkpointing (section 4), which adds a second forward pass.
    """
    codes = np.zeros(schedule.tokens, np.int64)
    document: list[Part] = [TextPart([0] * prefix), ImagePart(schedule, codes, codes)]
    return (4 if recompute else 3) * document_flops(document, config)


def cache_bytes(config: TransformerConfig, bytes_per_number: int = 2) -> int:
    """Return the bytes that one token takes in the key-value cache, over all layers."""
    return 2 * config.layers * config.kv_heads * config.head_width * bytes_per_number
