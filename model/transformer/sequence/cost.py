"""Estimate the cost of training on a document, so that packing can build packs of equal compute.

The cost is F = a * T + eta * b * P, with T positions and P allowed (query, key) pairs. `a` and `b` count the
real architecture (paper A.2 counts a textbook layer). `eta` is attention's relative inefficiency on a device,
fitted by `bench/tokens/fit_cost.py`.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

import numpy as np
import numpy.typing as npt

from nextscale.model.transformer.config import ContextMode, TransformerConfig
from nextscale.model.transformer.sequence.layout import Part, position_count, step_lengths, with_begin


@dataclass(frozen=True)
class CostModel:
    """A linear model of a document's cost: forward FLOPs per position and per attended (query, key) pair.

    `per_pair` includes the factor `eta`.
    """

    per_position: float
    per_pair: float

    @classmethod
    def of(cls, config: TransformerConfig, eta: float = 1.0) -> CostModel:
        """Build a transformer's cost model, with attention weighted by the device's inefficiency `eta`."""
        return cls(flops_per_position(config), eta * flops_per_pair(config))

    def cost(self, positions: npt.NDArray[np.int64], pairs: npt.NDArray[np.int64]) -> npt.NDArray[np.float64]:
        """Return the cost of each document, given its numbers of positions and of attended pairs."""
        return self.per_position * positions + self.per_pair * pairs


def flops_per_position(config: TransformerConfig) -> float:
    """Return the forward FLOPs of one position in the matrices of all layers and the output head (`a`)."""
    c = config
    layer = 2 * c.hidden * (c.heads + c.kv_heads) * c.head_width + feed_forward_weights(c)
    return 2.0 * (c.layers * layer + c.hidden * c.vocabulary)


def feed_forward_weights(config: TransformerConfig) -> int:
    """Return the number of weights that one position uses in a feed-forward layer, including any router."""
    return config.hidden * (3 * config.intermediate + config.experts)


def flops_per_pair(config: TransformerConfig) -> float:
    """Return the forward attention FLOPs of one (query, key) pair, summed over all layers (`b`)."""
    return 4.0 * config.heads * config.head_width * config.layers


def allowed_pairs(parts: Sequence[Part], context_mode: ContextMode) -> int:
    """Count the (query, key) pairs that a document's attention mask allows, for estimating its FLOPs.

    Each scale counts as attending to all of itself, even if the model predicts it in several passes. The
    passes' cells are interleaved, so the kernels compute the scores of a whole scale and then mask some of
    them.
    """
    pairs = seen = 0
    for part in parts:
        for queries in step_lengths(part, context_mode):
            seen += queries
            pairs += queries * seen
    return pairs


def document_flops(parts: Sequence[Part], config: TransformerConfig, eta: float = 1.0) -> float:
    """Return the forward FLOPs of one document in a pack, with attention weighted by `eta`."""
    parts = with_begin(parts, config)
    positions, pairs = (count(parts, config.context_mode) for count in (position_count, allowed_pairs))
    return flops_per_position(config) * positions + eta * flops_per_pair(config) * pairs
