"""Which documents some stage will use at a level: `tokens.only_used` leaves the others unencoded.

A stage that trains on fewer tokens than its mixture offers sees a random sample. So it is enough to encode a
random share of the documents that meet its conditions. A hash of the id decides, so a larger share contains a
smaller one.
"""

from __future__ import annotations

import math
from collections.abc import Sequence

import numpy as np
import pyarrow as pa

from nextscale.infra import storage
from nextscale.infra.document import Document
from nextscale.infra.formats import require_json_format
from nextscale.infra.section import Section
from nextscale.jobs.pack.portions import _belongs
from nextscale.jobs.pack.records import make_salt, shuffle_keys
from nextscale.jobs.pack.settings import Portion

UNUSED = "unused"
"""Reason for a document that no stage will train on at this level."""

FILE = "data/used.json"
FORMAT = 1

_MARGIN = 1.25
"""For documents that packing will leave out: too long, forgotten, or sharing content with held-out ones."""

_DEVIATIONS = 4
"""How far the tokens of a random share may fall short of their mean."""

_COLUMNS = pa.schema(
    [
        ("sample_id", pa.uint64()),
        *((name, pa.string()) for name in ("family", "source", "topic")),
        ("aesthetic", pa.float64()),
    ]
)


class Share(Section):
    """A share of the documents that meet some conditions."""

    of: Portion
    drops: list[str] | None
    share: float


class Used(Section):
    """The file of `used/<family>`. It holds nothing that changes with every drop: tokens are made from it."""

    format: int = FORMAT
    shares: list[Share]


def read_used(folder: str) -> Used:
    """The shares in a finished output."""
    uri = storage.join(folder, FILE)
    return Used.model_validate_json(require_json_format(storage.read_bytes(uri), FORMAT, "the shares", uri))


def is_used(document: Document, shares: Sequence[Share], seed: int) -> bool:
    """Whether a document is in any of the shares."""
    (key,) = shuffle_keys(np.array([document.sample_id], np.uint64), make_salt(seed, "used"))
    drawn = [one.of for one in shares if int(key) < one.share * 2**64]
    return any(not one.has_conditions or _belongs(as_table([document]), one)[0] for one in drawn)


def is_read(drop: str | None, named: Sequence[str] | None) -> bool:
    """Whether a stage with these `drops` reads one: it does if it names none of that family."""
    own = [one for one in named or () if drop and one.rpartition("-")[0] == drop.rpartition("-")[0]]
    return not own or drop in own


def as_table(documents: Sequence[Document]) -> pa.Table:
    """What portions select by, as token files have it."""
    rows = [one.metadata | {"sample_id": one.sample_id, "family": one.family} for one in documents]
    return pa.Table.from_pylist(rows, schema=_COLUMNS)


def share_for(wanted: float, offered: float, longest: float) -> float:
    """The share of documents that surely holds the wanted tokens, up to 1.

    It is a power of two, so that most changes of the data or of a stage leave it as it is.

    Args:
        wanted: tokens.
        offered: tokens of all documents.
        longest: tokens of the longest one.
    """
    root = _DEVIATIONS / 2 * math.sqrt(longest)
    mean = (root + math.sqrt(root**2 + _MARGIN * wanted)) ** 2
    return 1.0 if mean >= offered else float(2.0 ** math.ceil(math.log2(mean / offered)))
