"""Mixture weights: each portion's share of the tokens. The scarcest portion limits how much can be used.

Portions are cut in the order of their documents' cut keys, which are independent of windows and files, so the
result is the same as if all documents were sorted in memory. A portion that may repeat is used in full as
often as needed, and its first documents once more.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass

import numpy as np

from nextscale.jobs.pack.measure import RANGES, read_range, read_sums
from nextscale.jobs.pack.records import DOCUMENT, Ints, Keys, Records, join
from nextscale.jobs.pack.steps import Context


@dataclass(frozen=True)
class Cut:
    """How much of a portion is used: each document `copies` times, and once more if its cut key is less than
    `below`."""

    copies: int = 0
    below: int = 0


def wanted_tokens(
    available: Mapping[str, int], mixture: Mapping[str, float], repeats: Mapping[str, float]
) -> dict[str, float]:
    """Tokens to use from each portion: as many as the scarcest one allows, in the mixture's proportions."""
    room = min(available[name] * repeats.get(name, 1) / weight for name, weight in mixture.items())
    return {name: weight * room for name, weight in mixture.items()}


def needed_repeats(available: Mapping[str, int], mixture: Mapping[str, float]) -> dict[str, float]:
    """How often each portion has to be used, if all tokens of the most plentiful one are."""
    room = max(available[name] / weight for name, weight in mixture.items())
    return {name: weight * room / max(1, available[name]) for name, weight in mixture.items()}


def cost_per_token(sums: Mapping[str, Mapping[str, float]], mixture: Mapping[str, float]) -> float:
    """FLOPs per average token of the mixture, from each portion's tokens and cost."""
    total = sum(mixture.values())
    means = {name: sums[name]["cost"] / sums[name]["tokens"] for name in mixture}
    return sum(weight / total * means[name] for name, weight in mixture.items())


def available_tokens(context: Context) -> dict[str, Ints]:
    """Usable tokens of each portion, by range of cut keys."""
    total = np.zeros((len(context.portions), RANGES), np.int64)
    for window in range(context.windows):
        total += read_sums(context, window)
    return dict(zip(context.portions, total, strict=True))


def copies_of(documents: Records, keys: Keys, cuts: Sequence[Cut]) -> Ints:
    """How many times each usable document is packed. `cuts` are in the order of portions."""
    usable = documents["reason"] == 0
    portion = np.where(usable, documents["portion"], 0)
    copies = np.array([cut.copies for cut in cuts])[portion]
    below = np.array([cut.below for cut in cuts], np.uint64)[portion]
    return np.where(usable, copies + (keys < below), 0)


def make_cut(context: Context, portion: int, tokens: Ints, wanted: float) -> Cut:
    """How much of a portion to use for the wanted tokens.

    Args:
        portion: its position in the mixture.
        tokens: the usable ones, by range of cut keys.
    """
    total = int(tokens.sum())
    if not total:
        return Cut()
    # Half a token of slack absorbs the rounding of the wanted tokens.
    copies, rest = divmod(wanted + 0.5, total)
    number = int(np.searchsorted(np.cumsum(tokens), rest, side="right"))
    rest -= int(tokens[:number].sum())
    # Cut at the first document of this range that exceeds the rest.
    parts = (read_range(context, window, portion, number) for window in range(context.windows))
    documents = join(parts, DOCUMENT)
    keys = context.cut_keys(documents["id"])
    order = np.argsort(keys)
    beyond = np.cumsum(documents["tokens"][order], dtype=np.int64) > rest
    return Cut(int(copies), int(keys[order][np.argmax(beyond)]))
