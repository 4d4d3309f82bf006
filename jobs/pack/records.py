"""What packing plans with: a few numbers per document. Payloads stay in their files until needed.

Steps exchange records: fixed numpy types, little-endian, at most 32 bytes. Packers take columns.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from typing import Any, Self

import numpy as np
import numpy.typing as npt

from nextscale.infra import families
from nextscale.infra.manifest import digest

Ints = npt.NDArray[np.int64]
Floats = npt.NDArray[np.float64]
Keys = npt.NDArray[np.uint64]
Records = npt.NDArray[Any]

FAMILIES: tuple[str, ...] = families.FAMILIES
"""Documents store the position of their family in this list."""

DOCUMENT = np.dtype(
    [
        ("id", "<u8"),
        ("pairs", "<i8"),
        ("tokens", "<i4"),
        ("file", "<i4"),  # number of its token file
        ("row", "<i4"),  # in that file
        ("family", "u1"),  # position in FAMILIES
        ("portion", "u1"),  # position in the mixture; meaningless if it is `not_selected`
        ("reason", "u1"),  # position in REASONS
    ]
)
"""A document: what planning needs to know about it."""

PLACE = np.dtype([("file", "<i4"), ("row", "<i4"), ("pack", "<i4"), ("place", "<i4"), ("repeat", "<i4")])
"""The place of one copy of a document in a pack."""

SUMMARY = np.dtype([("cost", "<f8"), ("documents", "<i4"), ("tokens", "<i4", (len(FAMILIES),))])
"""A pack: its cost, and its documents' tokens by family."""

REASONS = (
    "",
    "duplicate",
    "empty",
    "over_token_cap",
    "over_budget",
    "over_mixture",
    "forgotten",
    "held_out",
    "near_held_out",
    "not_selected",
)
"""Why a document is in no pack for training; the first, empty one is for those that are."""

HELD_OUT, NEAR_HELD_OUT, NOT_SELECTED = map(REASONS.index, ("held_out", "near_held_out", "not_selected"))


def join(parts: Iterable[Records], dtype: np.dtype[Any]) -> Records:
    """All records of the parts, in order."""
    return np.concatenate([np.empty(0, dtype), *parts])


@dataclass(frozen=True)
class Columns:
    """Documents as parallel arrays. `cost` is in forward FLOPs."""

    ids: Keys
    family: Ints
    tokens: Ints
    cost: Floats

    def __len__(self) -> int:
        return len(self.ids)

    def take(self, index: npt.NDArray[Any]) -> Self:
        """The documents at the given positions, or where a mask is true."""
        return type(self)(self.ids[index], self.family[index], self.tokens[index], self.cost[index])


@dataclass(frozen=True)
class Cost:
    """The cost model as two numbers, for workers without torch: F = per_position * T + per_pair * P."""

    per_position: float
    per_pair: float

    def of(self, tokens: Ints, pairs: Ints) -> Floats:
        """Forward FLOPs of documents."""
        return self.per_position * tokens + self.per_pair * pairs

    def columns(self, documents: Records) -> Columns:
        """Convert records to the columns that packers use."""
        tokens = documents["tokens"].astype(np.int64)
        cost = self.of(tokens, documents["pairs"])
        return Columns(documents["id"], documents["family"].astype(np.int64), tokens, cost)


def shuffle_keys(ids: Keys, salt: int | Keys) -> Keys:
    """A key per id; sorting by it shuffles. A pure function of (id, salt), one-to-one in the id.

    A document's key does not depend on the others, so adding data preserves the relative order of the rest.
    The mixing function is the finaliser of SplitMix64.
    """
    keys = ids.astype(np.uint64) ^ np.asarray(salt, np.uint64)
    keys = (keys ^ (keys >> np.uint64(30))) * np.uint64(0xBF58476D1CE4E5B9)
    keys = (keys ^ (keys >> np.uint64(27))) * np.uint64(0x94D049BB133111EB)
    return keys ^ (keys >> np.uint64(31))


def make_salt(seed: int, use: str, repeat: int = 0) -> int:
    """A salt for each use of the recipe's seed, so that different orders are independent of each other."""
    return int(digest({"seed": seed, "use": use, "repeat": repeat})[:16], 16)
