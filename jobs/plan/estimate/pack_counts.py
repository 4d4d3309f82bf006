"""Estimate how full a stage's packs are, by running the stage's packer on typical documents."""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np

from nextscale.jobs.pack.assign import pack_window
from nextscale.jobs.pack.packers import Limits
from nextscale.jobs.pack.records import Columns
from nextscale.jobs.pack.settings import Packing
from nextscale.model.transformer.config import TransformerConfig
from nextscale.model.transformer.sequence.cost import CostModel, allowed_pairs
from nextscale.model.transformer.sequence.layout import Part, position_count

_PACKS = 64
"""The number of packs that the typical documents would fill without gaps."""


def estimate_pack_tokens(
    documents: Sequence[list[Part]], weights: Sequence[float], packing: Packing, config: TransformerConfig
) -> float:
    """Return the mean tokens of a pack, given each portion's typical document and its weight in tokens."""
    # Shapes: P portions, D documents.
    tokens_P = np.array([position_count(one, config.context_mode) for one in documents])
    pairs_P = np.array([allowed_pairs(one, config.context_mode) for one in documents])
    cost_P = CostModel.of(config, packing.attention_cost).cost(tokens_P, pairs_P)
    share_P = np.array(weights) / sum(weights)
    budget = packing.fill * packing.max_tokens * float(share_P @ (cost_P / tokens_P))
    limits = Limits(packing.max_tokens, np.inf if packing.packer == "fixed_length" else budget)
    # A text that is longer than a pack is cut into pieces.
    fitting_P = np.minimum(tokens_P, packing.max_tokens)
    counts_P = np.round(share_P * _PACKS * packing.max_tokens / fitting_P).astype(np.int64)
    portion_D = np.random.default_rng(0).permutation(np.repeat(np.arange(len(documents)), counts_P))
    ids_D, cost_D = np.arange(len(portion_D), dtype=np.uint64), (cost_P * fitting_P / tokens_P)[portion_D]
    pack_D = pack_window(Columns(ids_D, portion_D, fitting_P[portion_D], cost_D), limits, packing.packer)
    return float(fitting_P[portion_D].sum() / (pack_D.max() + 1))
