"""The packing cost model: the cost of training on a document.

F = a * T + eta * b * P, with T positions and P allowed (query, key) pairs. `a` and `b` count the real
architecture (paper A.2 counts a textbook layer); `eta` is attention's relative inefficiency on a device,
fitted by `bench/tokens/fit_cost.py`.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

import numpy as np
import numpy.typing as npt

from nextscale.model.transformer.config import ContextMode, TransformerConfig
from nextscale.model.transformer.layout import Part, position_count, step_lengths, with_begin


@dataclass(frozen=True)
class CostModel:
    """Forward FLOPs per position and per pair. `per_pair` includes `eta`."""

    per_position: float
    per_pair: float

    @classmethod
    def of(cls, config: TransformerConfig, eta: float = 1.0) -> CostModel:
        """The cost model of a transformer on a device."""
        return cls(flops_per_position(config), eta * flops_per_pair(config))

    def cost(self, positions: npt.NDArray[np.int64], pairs: npt.NDArray[np.int64]) -> npt.NDArray[np.float64]:
        """The cost F of many documents."""
        return self.per_position * positions + self.per_pair * pairs


def flops_per_position(config: TransformerConfig) -> float:
    """`a`: forward FLOPs of the matrices of all layers and of the output head, for one position."""
    c = config
    layer = 2 * c.hidden * (c.heads + c.kv_heads) * c.head_width + feed_forward_weights(c)
    return 2.0 * (c.layers * layer + c.hidden * c.vocabulary)


def feed_forward_weights(config: TransformerConfig) -> int:
    """The weights that a position uses in one feed-forward layer: of the active experts and their router."""
    return config.hidden * (3 * config.intermediate + config.experts)


def flops_per_pair(config: TransformerConfig) -> float:
    """`b`: forward FLOPs of the score and the weighted value of one (query, key) pair, in all layers."""
    return 4.0 * config.heads * config.head_width * config.layers


def allowed_pairs(parts: Sequence[Part], context_mode: ContextMode) -> int:
    """P: the number of (query, key) pairs that a document's attention mask allows without passes.

    A model with passes costs the same: its cells are interleaved, so the kernels compute the scores of a
    whole scale and then mask some of them.
    """
    pairs = seen = 0
    for part in parts:
        for queries in step_lengths(part, context_mode):
            seen += queries
            pairs += queries * seen
    return pairs


def document_flops(parts: Sequence[Part], config: TransformerConfig, eta: float = 1.0) -> float:
    """Forward FLOPs of one document of a pack."""
    parts = with_begin(parts, config)
    positions, pairs = (count(parts, config.context_mode) for count in (position_count, allowed_pairs))
    return flops_per_position(config) * positions + eta * flops_per_pair(config) * pairs
