"""Compare packers on the same documents, by simulating a training whose steps wait for their slowest pack.

A step takes as long as its most expensive pack, and the other devices are idle until that pack is done. The
throughput of a packing is therefore the number of tokens divided by the sum of each step's maximum cost. Time
is measured in FLOPs, so only the ratio between two packers is meaningful.
"""

from __future__ import annotations

from dataclasses import dataclass

import numpy as np

from nextscale.jobs.pack.packers import PACKERS, PADDING, Limits, lower_bound, padded
from nextscale.jobs.pack.records import FAMILIES, Columns, Floats, Ints, make_salt, shuffle_keys


@dataclass(frozen=True)
class StepFigures:
    """Load balance and throughput statistics over the simulated steps of a training.

    A step's balance is the mean cost of its packs divided by the maximum cost, which is 1 at best.
    """

    steps: int
    mean: float
    p50: float
    p99: float
    """The balance that 99% of the steps reach or exceed."""
    worst: float
    family_std: float
    """The standard deviation over steps of a family's token fraction, for the family that varies most."""
    tokens_per_flop: float
    """The simulated throughput: all tokens, divided by the sum of each step's maximum pack cost in FLOPs."""


@dataclass(frozen=True)
class PackerFigures:
    """The metrics of one packer on a set of documents.

    The token fill is the fraction of the token cap that documents occupy, not counting padding.
    """

    packer: str
    packs: int
    lower_bound: int
    """The minimum number of packs that obeys both limits. Packers that ignore compute may need fewer."""
    token_fill_mean: float
    token_fill_min: float
    steps: StepFigures


def compare(columns: Columns, limits: Limits, ranks: int, seed: int) -> list[PackerFigures]:
    """Pack the same documents with every packer, and return each packer's metrics.

    Args:
        columns: the documents, in any order. Each must be within the limits on its own.
        limits: the limits of a pack. The padding and fixed-length packers obey only the token cap.
        ranks: the number of packs per step.
        seed: the seed for the order of documents and packs.
    """
    order = np.argsort(shuffle_keys(columns.ids, make_salt(seed, "documents")), kind="stable")
    documents = columns.take(order)
    return [_figures(name, documents, limits, ranks, seed) for name in PACKERS]


def step_figures(cost: Floats, tokens: Ints, ranks: int) -> StepFigures:
    """Group packs into training steps, in the given order, and compute balance and throughput statistics.

    Args:
        cost: the FLOPs that each pack executes.
        tokens: the number of tokens per pack (rows) and family (columns).
        ranks: the number of packs per step. An incomplete last step counts only if it is the only step.

    Raises:
        ValueError: there are no packs.
    """
    if not len(cost):
        raise ValueError("there are no packs to measure")
    ranks = min(ranks, len(cost))
    steps = len(cost) // ranks
    costs = cost[: steps * ranks].reshape(steps, ranks)
    by_family = tokens[: steps * ranks].reshape(steps, ranks, -1).sum(1)
    sums = by_family.sum(1)
    even = costs.mean(1) / costs.max(1)
    shares = by_family / np.maximum(sums, 1)[:, None]
    return StepFigures(
        steps=steps,
        mean=float(even.mean()),
        p50=float(np.quantile(even, 0.5)),
        p99=float(np.quantile(even, 0.01)),
        worst=float(even.min()),
        family_std=float(shares.std(0).max()),
        tokens_per_flop=float(sums.sum() / costs.max(1).sum()),
    )


def tokens_by_family(documents: Columns, pack: Ints, packs: int) -> Ints:
    """Return a matrix with the number of tokens per pack (rows) and family (columns)."""
    place = pack * len(FAMILIES) + documents.family
    sums = np.bincount(place, documents.tokens, packs * len(FAMILIES)).astype(np.int64)
    return sums.reshape(packs, len(FAMILIES))


def _figures(name: str, documents: Columns, limits: Limits, ranks: int, seed: int) -> PackerFigures:
    pack = PACKERS[name](documents, limits)
    packs = int(pack.max(initial=-1)) + 1
    executed: Floats = np.bincount(pack, documents.cost, packs).astype(np.float64)
    if name in PADDING:
        executed = padded(documents.cost, pack)
    tokens = tokens_by_family(documents, pack, packs)
    fill = tokens.sum(1) / limits.tokens
    order = np.random.default_rng(seed).permutation(packs)
    return PackerFigures(
        packer=name,
        packs=packs,
        lower_bound=lower_bound(documents.tokens, documents.cost, limits),
        token_fill_mean=float(fill.mean()),
        token_fill_min=float(fill.min()),
        steps=step_figures(executed[order], tokens[order], ranks),
    )
