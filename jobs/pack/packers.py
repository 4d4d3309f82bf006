"""Algorithms that distribute documents over packs, subject to a token cap and a compute budget.

All packers are functions with the same signature, so that they can be compared on the same documents.

*Balanced* makes as many packs as needed, all with nearly the same compute and none above a limit. It follows
Graham's LPT rule (longest processing time first): the most expensive document goes into the cheapest pack
that has room for its tokens and its compute. The rule is vectorised in waves. Every pack that is cheaper than
the cheapest pack will be after its next document would be served next anyway, so all of these packs are
served at once. Documents that fit nowhere are tried again with more packs.

The other packers take documents in order, and serve as baselines:

*Batch padding* does not pack, but pads documents to the longest in their batch. Usually a batch has a fixed
number of documents: the largest number for which even a batch of the longest documents stays within the token
cap. In the variant with a variable number, a batch is as large as its own documents allow.

*Fixed length* is next-fit by tokens alone, as used to train most language models. Packs are equally long but
not equally expensive, because a long document costs more per token than short ones.

*Fixed budget* is the paper's packer (section 4, figure 13): next-fit under both limits. The paper says what
is balanced but not how, and this is the simplest reading. The first document that no longer fits leaves a
gap, whose size differs from pack to pack.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

import numpy as np
import numpy.typing as npt

from nextscale.jobs.pack.records import Columns, Floats, Ints
from nextscale.jobs.pack.sorting import order_of_numbers

COST_SHARE = 0.999
"""The maximum mean fraction of the compute budget that balanced packs use. The rest absorbs differences."""
TOKEN_SHARE = 0.98
"""The maximum mean fraction of the token cap that balanced packs use. Whole documents cannot fill it all."""
ATTEMPTS = 6
"""The number of attempts, each with more packs, before the leftover documents are packed separately."""


@dataclass(frozen=True)
class Limits:
    """The hard limits of one pack: its maximum number of tokens, and its maximum forward FLOPs."""

    tokens: int
    cost: float


def require_fit(documents: Columns, limits: Limits) -> None:
    """Check that every document fits into an empty pack.

    Raises:
        ValueError: a document alone exceeds a limit.
    """
    beyond = np.flatnonzero((documents.tokens > limits.tokens) | (documents.cost > limits.cost))
    if len(beyond):
        raise ValueError(f"document {beyond[0]} alone exceeds the limits of a pack")


def lower_bound(tokens: Ints | int, cost: Floats | float, limits: Limits) -> int:
    """Return the minimum number of packs that can hold the given total tokens and FLOPs within the limits."""
    by_tokens = np.ceil(np.sum(tokens) / limits.tokens)
    # Allow for rounding in the sum, so that documents that fill the packs exactly need no extra pack.
    return int(max(by_tokens, np.ceil(np.sum(cost) / limits.cost * (1 - 1e-12))))


def batch_padding(documents: Columns, limits: Limits) -> Ints:
    """Assign documents in order to equal-sized batches, as if each were padded to the longest of all.

    Raises:
        ValueError: a document alone exceeds the token cap.
    """
    require_fit(documents, Limits(limits.tokens, np.inf))
    longest = max(1, int(documents.tokens.max(initial=1)))
    return np.arange(len(documents)) // (limits.tokens // longest)


def padding_to_cap(documents: Columns, limits: Limits) -> Ints:
    """Assign documents in order to batches that fit the token cap when padded to their longest document.

    Raises:
        ValueError: a document alone exceeds the token cap.
    """
    require_fit(documents, Limits(limits.tokens, np.inf))
    batch, number, held, longest = [], 0, 0, 0
    for tokens in documents.tokens.tolist():
        held, longest = held + 1, max(longest, tokens)
        if held * longest > limits.tokens:
            number, held, longest = number + 1, 1, tokens
        batch.append(number)
    return np.array(batch, np.int64)


def padded(sizes: Floats, pack: Ints) -> Floats:
    """Return each batch's padded size: the size of its largest document times its number of documents."""
    largest = np.zeros(int(pack.max(initial=-1)) + 1)
    np.maximum.at(largest, pack, sizes)
    return largest * np.bincount(pack, minlength=len(largest))


def next_fit(sizes: list[npt.NDArray[np.float64]], caps: list[float]) -> Ints:
    """Return each document's pack number, starting a new pack whenever the next document would exceed a cap.

    Args:
        sizes: one array of document sizes for each limited quantity. No size may exceed its cap.
        caps: a pack's cap for each limited quantity.
    """
    count = len(sizes[0])
    sums = [np.concatenate([[0.0], np.cumsum(size)]) for size in sizes]
    pack, start, number = np.empty(count, np.int64), 0, 0
    while start < count:
        ends = [
            np.searchsorted(total, total[start] + cap * (1 + 1e-12), side="right") - 1
            for total, cap in zip(sums, caps, strict=True)
        ]
        end = max(start + 1, int(min(ends)))
        pack[start:end] = number
        start, number = end, number + 1
    return pack


def fixed_length(documents: Columns, limits: Limits) -> Ints:
    """Return each document's pack number, filling packs in order up to the token cap and ignoring compute.

    Raises:
        ValueError: a document alone exceeds the token cap.
    """
    require_fit(documents, Limits(limits.tokens, np.inf))
    return next_fit([documents.tokens.astype(np.float64)], [limits.tokens])


def fixed_budget(documents: Columns, limits: Limits) -> Ints:
    """Return each document's pack number, filling packs in order up to the compute budget or the token cap.

    Raises:
        ValueError: a document alone exceeds a limit.
    """
    require_fit(documents, limits)
    return next_fit([documents.tokens.astype(np.float64), documents.cost], [limits.tokens, limits.cost])


def balanced(documents: Columns, limits: Limits) -> Ints:
    """Return each document's pack number, such that all packs have nearly the same compute (LPT rule).

    Raises:
        ValueError: a document alone exceeds a limit.
    """
    require_fit(documents, limits)
    pack = np.full(len(documents), -1)
    waiting = np.arange(len(documents))
    while len(waiting):
        found = _fill(documents.take(waiting), limits)
        pack[waiting[found >= 0]] = pack.max(initial=-1) + 1 + found[found >= 0]
        waiting = waiting[found < 0]
    used = np.bincount(pack) > 0
    numbered: Ints = (np.cumsum(used) - 1)[pack]
    return numbered


def _fill(documents: Columns, limits: Limits) -> Ints:
    """Put each document, most expensive first, into the cheapest pack that has room (the LPT rule).

    If documents are left over, start again with more packs, for at most `ATTEMPTS` attempts. Return each
    document's pack number, or -1 if it did not fit in the last attempt.
    """
    aim = Limits(max(1, int(TOKEN_SHARE * limits.tokens)), COST_SHARE * limits.cost)
    packs = max(1, lower_bound(documents.tokens, documents.cost, aim))
    for _ in range(ATTEMPTS):
        pack = _Waves(documents, limits, packs).run()
        left = documents.take(pack < 0)
        if not len(left):
            break
        packs += lower_bound(left.tokens, left.cost, limits)
    return pack


class _Waves:
    """One attempt to balance documents over a fixed number of packs, most expensive document first (LPT).

    Each vectorised round, or wave, puts the next documents into the cheapest packs, at most one in each.
    """

    def __init__(self, documents: Columns, limits: Limits, packs: int) -> None:
        self._tokens, self._cost = documents.tokens, documents.cost
        self._limits = limits
        self._room = np.full(packs, limits.tokens)
        self._load = np.zeros(packs)
        self._order = np.arange(packs)
        self._pack = np.full(len(documents), -1)

    def run(self) -> Ints:
        """Place the documents by descending cost. Return each one's pack number, or -1 if none has room."""
        queue = order_of_numbers(-self._cost)
        position, again = 0, queue[:0]
        while position < len(queue) or len(again):
            # A wave places at most one document in each pack.
            nearest = queue[position : position + len(self._order) - len(again)]
            position += len(nearest)
            again = self._wave(np.concatenate([again, nearest]))
        return self._pack

    def _wave(self, ahead: Ints) -> Ints:
        """Place the first documents of `ahead` in the cheapest packs, and return those still waiting."""
        order = self._order = self._order[order_of_numbers(self._load[self._order])]
        first = ahead[0]
        open_ = order[self._fits(first, order)]
        if not len(open_):
            return ahead[1:][self._fits_somewhere(ahead[1:])]
        in_turn = np.searchsorted(self._load[open_], self._load[open_[0]] + self._cost[first])
        count = min(max(1, int(in_turn)), len(ahead))
        served, packs = ahead[:count], open_[:count]
        fits = self._fits(served, packs)
        self._put(served[fits], packs[fits])
        return np.concatenate([served[~fits], ahead[count:]])

    def _fits(self, documents: Ints | np.int64, packs: Ints) -> npt.NDArray[np.bool_]:
        """Return whether each pack has room for the tokens and the cost of its corresponding document."""
        enough = self._load[packs] + self._cost[documents] <= self._limits.cost
        return np.asarray(enough & (self._room[packs] >= self._tokens[documents]))

    def _fits_somewhere(self, documents: Ints) -> npt.NDArray[np.bool_]:
        """Return whether each document fits into any pack. Packs only fill up, so a misfit will never fit."""
        room = np.maximum.accumulate(self._room[self._order])
        loads: Floats = self._load[self._order]
        cheap = np.searchsorted(loads, self._limits.cost - self._cost[documents], side="right")
        return np.asarray((cheap > 0) & (room[cheap - 1] >= self._tokens[documents]))

    def _put(self, documents: Ints, packs: Ints) -> None:
        self._pack[documents] = packs
        self._room[packs] -= self._tokens[documents]
        self._load[packs] += self._cost[documents]


PACKERS: dict[str, Callable[[Columns, Limits], Ints]] = {
    "batch_padding": batch_padding,
    "padding_to_cap": padding_to_cap,
    "fixed_length": fixed_length,
    "fixed_budget": fixed_budget,
    "balanced": balanced,
}
"""The packing algorithms by name.

Each takes documents in order, every one within the limits on its own, and returns each document's pack
number, counted from 0.
"""

PADDING = ("batch_padding", "padding_to_cap")
"""The names of the packers whose batches also spend compute on padding."""
