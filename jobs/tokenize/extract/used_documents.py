"""Decide which documents any stage will use at a level, so that `tokens.only_used` can skip the others.

A stage that trains on fewer tokens than its mixture provides sees a random sample. It is therefore enough to
encode a random fraction of the documents that meet the stage's conditions. A hash of the sample id selects
them, so a larger fraction includes every document of a smaller one.
"""

from __future__ import annotations

import math
from collections.abc import Sequence

import numpy as np
import pyarrow as pa

from nextscale.infra.config.section import Section
from nextscale.infra.files import storage
from nextscale.infra.outputs.document import Document
from nextscale.infra.outputs.formats import require_json_format
from nextscale.jobs.pack.portions import _belongs
from nextscale.jobs.pack.records import make_salt, shuffle_keys
from nextscale.jobs.pack.settings import Portion

UNUSED = "unused"
"""The rejection reason of a document that no stage will train on at this level."""

FILE = "data/used.json"
FORMAT = 1

_MARGIN = 1.25
"""The factor of extra tokens to encode, to make up for documents that packing leaves out.

Such documents are too long, are forgotten, or share content with held-out documents.
"""

_DEVIATIONS = 4
"""The safety margin, in standard deviations, for a random sample having fewer tokens than expected."""

_COLUMNS = pa.schema(
    [
        ("sample_id", pa.uint64()),
        *((name, pa.string()) for name in ("family", "source", "topic")),
        ("aesthetic", pa.float64()),
    ]
)


class Share(Section):
    """A random subset to encode: the fraction `share` of the documents that match the portion `of`."""

    of: Portion
    drops: list[str] | None
    share: float


class Used(Section):
    """The contents of the output file of `used/<family>`: the subsets of documents to encode.

    The file holds nothing that changes with every new drop, because a change would invalidate the tokens.
    """

    format: int = FORMAT
    shares: list[Share]


def read_used(folder: str) -> Used:
    """Read the subsets of documents to encode from a finished `used/<family>` output."""
    uri = storage.join(folder, FILE)
    return Used.model_validate_json(require_json_format(storage.read_bytes(uri), FORMAT, "the shares", uri))


def is_used(document: Document, shares: Sequence[Share], seed: int) -> bool:
    """Return whether a document belongs to any of the random subsets in `shares`."""
    (key,) = shuffle_keys(np.array([document.sample_id], np.uint64), make_salt(seed, "used"))
    drawn = [one.of for one in shares if int(key) < one.share * 2**64]
    return any(not one.has_conditions or _belongs(as_table([document]), one)[0] for one in drawn)


def is_read(drop: str | None, named: Sequence[str] | None) -> bool:
    """Return whether a stage whose `drops` setting is `named` reads `drop`.

    A stage reads the drops that it names, and all drops of a family of which it names none.
    """
    own = [one for one in named or () if drop and one.rpartition("-")[0] == drop.rpartition("-")[0]]
    return not own or drop in own


def as_table(documents: Sequence[Document]) -> pa.Table:
    """Return a table of the document columns that portions select by, in the form that token files have."""
    rows = [one.metadata | {"sample_id": one.sample_id, "family": one.family} for one in documents]
    return pa.Table.from_pylist(rows, schema=_COLUMNS)


def share_for(wanted: float, offered: float, longest: float) -> float:
    """Return the fraction of documents, at most 1, whose random sample almost surely has `wanted` tokens.

    The fraction is a power of two, so that most changes to the data or to a stage leave it unchanged.

    Args:
        wanted: the number of tokens needed.
        offered: the number of tokens in all documents.
        longest: the number of tokens in the longest document.
    """
    root = _DEVIATIONS / 2 * math.sqrt(longest)
    mean = (root + math.sqrt(root**2 + _MARGIN * wanted)) ** 2
    return 1.0 if mean >= offered else float(2.0 ** math.ceil(math.log2(mean / offered)))
