"""Define the compact records from which a packing is planned, and the hash that shuffles them.

Planning needs only a few numbers per document, so the tokens stay in their files until packs are written. The
steps exchange records, which are little-endian numpy structs of at most 35 bytes. The packers take `Columns`
instead.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from typing import Any, Self

import numpy as np
import numpy.typing as npt

from nextscale.infra import families
from nextscale.infra.outputs.manifest import digest
from nextscale.infra.outputs.piece_ids import shift_ids

Ints = npt.NDArray[np.int64]
Floats = npt.NDArray[np.float64]
Keys = npt.NDArray[np.uint64]
Records = npt.NDArray[Any]

FAMILIES: tuple[str, ...] = families.FAMILIES
"""The names of all families. A document record stores its family as an index into this tuple."""

DOCUMENT = np.dtype(
    [
        ("id", "<u8"),  # the sample id, which `shift_ids` changes for a piece
        ("pairs", "<i8"),
        ("tokens", "<i4"),
        ("file", "<i4"),  # the index of its token file
        ("row", "<i4"),  # its row in that file, after the long texts are cut
        ("piece", "<i4"),  # its number among the pieces of a long text, or 0
        ("family", "u1"),  # index into FAMILIES
        ("portion", "u1"),  # index into the mixture; meaningless if `not_selected`
        ("reason", "u1"),  # index into REASONS
    ]
)
"""The numpy record type for a document while packs are planned, which holds no tokens.

It has the document's id, family, sizes, token file and row, subset of the mixture, and rejection reason.
"""

SCATTER, MEASURE = (f"{step}{DOCUMENT.itemsize}" for step in ("scatter", "measure"))
"""The names of the steps that store `DOCUMENT` records. A resumed packing ignores files of another layout."""

PLACE = np.dtype([("file", "<i4"), ("row", "<i4"), ("pack", "<i4"), ("place", "<i4"), ("repeat", "<i4")])
"""The numpy record type that maps a token file's row to a position in a pack, for one copy of a document."""

SUMMARY = np.dtype([("cost", "<f8"), ("documents", "<i4"), ("tokens", "<i4", (len(FAMILIES),))])
"""The numpy record type that summarises a pack: its cost, its document count and its tokens per family."""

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
    "test_copy",
)
"""The reasons why a document may be in no training pack. The empty first entry means that it is packed."""

HELD_OUT, NEAR_HELD_OUT, NOT_SELECTED = map(REASONS.index, ("held_out", "near_held_out", "not_selected"))
TEST_COPY = REASONS.index("test_copy")


def restore_ids(documents: Records) -> Keys:
    """Return the sample ids of `DOCUMENT` records. For a piece, that is the id of its text."""
    return shift_ids(documents["id"], -documents["piece"])


def join(parts: Iterable[Records], dtype: np.dtype[Any]) -> Records:
    """Concatenate arrays of records in order. Without any parts, return an empty array of `dtype`."""
    return np.concatenate([np.empty(0, dtype), *parts])


@dataclass(frozen=True)
class Columns:
    """A set of documents as parallel arrays, which is the packers' input. `cost` is in forward FLOPs."""

    ids: Keys
    family: Ints
    tokens: Ints
    cost: Floats

    def __len__(self) -> int:
        return len(self.ids)

    def take(self, index: npt.NDArray[Any]) -> Self:
        """Return the documents at the given indices, or those where a boolean mask is true."""
        return type(self)(self.ids[index], self.family[index], self.tokens[index], self.cost[index])


@dataclass(frozen=True)
class Cost:
    """A linear model of a document's forward FLOPs: per_position * tokens + per_pair * attention pairs.

    It consists of only two numbers, so that workers can use it without torch.
    """

    per_position: float
    per_pair: float

    def of(self, tokens: Ints, pairs: Ints) -> Floats:
        """Return the forward FLOPs of documents with these numbers of tokens and attention pairs."""
        return self.per_position * tokens + self.per_pair * pairs

    def columns(self, documents: Records) -> Columns:
        """Convert `DOCUMENT` records to the `Columns` that packers take, computing each document's cost."""
        tokens = documents["tokens"].astype(np.int64)
        cost = self.of(tokens, documents["pairs"])
        return Columns(documents["id"], documents["family"].astype(np.int64), tokens, cost)


def shuffle_keys(ids: Keys, salt: int | Keys) -> Keys:
    """Hash each id with a salt into a 64-bit key, so that sorting by key shuffles deterministically.

    Different ids get different keys. A document's key does not depend on the other documents, so adding data
    preserves the relative order of the existing ones. The mixing function is the finaliser of SplitMix64.
    """
    keys = ids.astype(np.uint64) ^ np.asarray(salt, np.uint64)
    keys = (keys ^ (keys >> np.uint64(30))) * np.uint64(0xBF58476D1CE4E5B9)
    keys = (keys ^ (keys >> np.uint64(27))) * np.uint64(0x94D049BB133111EB)
    return keys ^ (keys >> np.uint64(31))


def make_salt(seed: int, use: str, repeat: int = 0) -> int:
    """Derive a salt from the recipe's seed and a purpose, so that different shuffles are independent."""
    return int(digest({"seed": seed, "use": use, "repeat": repeat})[:16], 16)
