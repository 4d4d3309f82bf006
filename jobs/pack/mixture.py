"""Decide how much of each portion to pack, so that the token fractions match the mixture's weights.

The scarcest portion limits how much of the others can be used. A portion's documents are taken in the order
of their cut keys, which do not depend on windows or files. The result is therefore the same as if all
documents were sorted in memory. A portion that may repeat is used in full as often as needed, and its first
documents are used once more.
"""

from __future__ import annotations

import math
from collections.abc import Mapping, Sequence
from dataclasses import dataclass

import numpy as np

from nextscale.jobs.pack.measure import RANGES, read_range, read_sums
from nextscale.jobs.pack.records import DOCUMENT, Ints, Keys, Records, join
from nextscale.jobs.pack.settings import Packing, Rebalancing, Usage
from nextscale.jobs.pack.steps import Context


@dataclass(frozen=True)
class Cut:
    """The rule for how often each document of one data subset of the mixture is packed.

    Each document is packed `copies` times, and once more if the hash of its id (its cut key) is less than
    `below`.
    """

    copies: int = 0
    below: int = 0


def wanted_tokens(
    available: Mapping[str, int], mixture: Mapping[str, float], repeats: Mapping[str, float]
) -> dict[str, float]:
    """Return the number of tokens to pack from each portion, in the mixture's proportions.

    The total is as large as the scarcest portion allows, given its `repeats`.
    """
    room = min(available[name] * repeats.get(name, 1) / weight for name, weight in mixture.items())
    return {name: weight * room for name, weight in mixture.items()}


def needed_repeats(available: Mapping[str, int], mixture: Mapping[str, float]) -> dict[str, float]:
    """Return how often each portion must be repeated so that the mixture uses every token at least once."""
    room = max(available[name] / weight for name, weight in mixture.items())
    return {name: weight * room / max(1, available[name]) for name, weight in mixture.items()}


def rebalance(
    available: Mapping[str, float], mixture: Mapping[str, float], rebalancing: Rebalancing | None
) -> Mapping[str, float]:
    """Return the mixture's weights, lowered for portions that are too small for them.

    No portion gets more than `max_oversampling` times its share of the `available` tokens. The other portions
    divide the rest in their own proportions, so the weights keep their sum. If the limits are too low for
    that, all of them are raised by the same factor.
    """
    if rebalancing is None or rebalancing.max_oversampling is None:
        return mixture
    own = [name for name in mixture if name not in rebalancing.fixed]
    left = unlimited = sum(mixture[name] for name in own)
    allowed = {name: rebalancing.max_oversampling[name] * available[name] for name in own}
    per_token = left / min(sum(available[name] for name in own), sum(allowed.values()))
    limits = {name: rebalancing.max_oversampling[name] * per_token * available[name] for name in own}
    weights = dict(mixture)
    # The scarcest portion comes first, because the weight that it gives up can push the next over the limit.
    for name in sorted(own, key=lambda name: limits[name] / mixture[name]):
        weights[name] = min(limits[name], mixture[name] * left / unlimited)
        left, unlimited = left - weights[name], unlimited - mixture[name]
    return weights


def choose_tokens(
    available: Mapping[str, int],
    mixture: Mapping[str, float],
    packing: Packing,
    rebalancing: Rebalancing | None = None,
) -> dict[str, float]:
    """Return the number of tokens to pack from each portion, with rebalancing and the packing's repeats."""
    weights = rebalance(available, mixture, rebalancing)
    repeats = needed_repeats(available, weights) if packing.repeat_scarce else packing.repeats
    return wanted_tokens(available, weights, repeats)


def cap_tokens(wanted: Mapping[str, float], packing: Packing) -> dict[str, float]:
    """Scale the tokens to pack from each portion down to what `packing.max_packs` full packs hold."""
    room = (packing.max_packs or math.inf) * packing.max_tokens * packing.fill
    scale = min(1, room / sum(wanted.values()))
    return {name: tokens * scale for name, tokens in wanted.items()}


def describe_usage(
    available: Mapping[str, float],
    wanted: Mapping[str, float],
    mixture: Mapping[str, float],
    rebalancing: Rebalancing,
) -> Usage:
    """Summarise how packs with the `wanted` tokens of each portion use the `available` ones."""
    shares = {name: tokens / sum(wanted.values()) for name, tokens in wanted.items()}
    own = [name for name in mixture if name not in rebalancing.fixed]
    # A portion is also limited if it takes only a part of the weight that scarcer portions have given up.
    gains = {name: shares[name] / mixture[name] for name in own}
    return Usage(
        shares=shares,
        limited=[name for name in own if gains[name] < 0.999 * max(gains.values())],
        repeats={name: wanted[name] / available[name] for name in own},
        mean_repeats=sum(wanted[name] for name in own) / sum(available[name] for name in own),
    )


def cost_per_token(sums: Mapping[str, Mapping[str, float]], mixture: Mapping[str, float]) -> float:
    """Return the mean FLOPs per token of the mixture, given each portion's total `tokens` and `cost`."""
    total = sum(mixture.values())
    means = {name: sums[name]["cost"] / sums[name]["tokens"] for name in mixture}
    return sum(weight / total * means[name] for name, weight in mixture.items())


def available_tokens(context: Context) -> dict[str, Ints]:
    """Return the number of packable tokens in each data subset of the mixture.

    Each subset gets one total per range of the id hash (cut key) by which its documents are subsampled.
    """
    total = np.zeros((len(context.portions), RANGES), np.int64)
    for window in range(context.windows):
        total += read_sums(context, window)
    return dict(zip(context.portions, total, strict=True))


def copies_of(documents: Records, keys: Keys, cuts: Sequence[Cut]) -> Ints:
    """Return the number of times that each document is packed, which is 0 for a rejected document.

    `cuts` has the repeat count and hash threshold of each data subset of the mixture. A document whose id
    hash in `keys` is below the threshold gets one more copy.
    """
    usable = documents["reason"] == 0
    portion = np.where(usable, documents["portion"], 0)
    copies = np.array([cut.copies for cut in cuts])[portion]
    below = np.array([cut.below for cut in cuts], np.uint64)[portion]
    return np.where(usable, copies + (keys < below), 0)


def make_cut(context: Context, portion: int, tokens: Ints, wanted: float) -> Cut:
    """Return the repeat count and hash threshold that take `wanted` tokens from a subset of the mixture.

    The number of tokens taken is as close to `wanted` as whole documents allow.

    Args:
        portion: the subset's index in the mixture.
        tokens: the subset's packable tokens in each range of the id hash (cut key).
    """
    total = int(tokens.sum())
    if not total:
        return Cut()
    # Half a token of slack absorbs the rounding of the wanted tokens.
    copies, rest = divmod(wanted + 0.5, total)
    number = int(np.searchsorted(np.cumsum(tokens), rest, side="right"))
    rest -= int(tokens[:number].sum())
    # Cut at the first document of this range that no longer fits into the remaining tokens.
    parts = (read_range(context, window, portion, number) for window in range(context.windows))
    documents = join(parts, DOCUMENT)
    keys = context.cut_keys(documents["id"])
    order = np.argsort(keys)
    beyond = np.cumsum(documents["tokens"][order], dtype=np.int64) > rest
    return Cut(int(copies), int(keys[order][np.argmax(beyond)]))
