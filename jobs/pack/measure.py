"""Step 2 of packing: reject the documents that no pack can hold, and sort the others for subsampling.

Each work unit handles one window, a random subset of the documents. It sorts them by cut key, a hash of the
id. If only part of a portion (a data subset of the mixture) is needed, the documents with the lowest keys are
used.

A window's file has one chunk for each portion and range of cut keys. These are followed by a chunk with the
rejected documents, and a chunk with the token total of each range. To find the key at which a portion has
enough tokens, it is then enough to read the totals and one range.
"""

from __future__ import annotations

from typing import Any

import numpy as np

from nextscale.infra.outputs.manifest import Receipt
from nextscale.jobs.common.runtime.units import Unit
from nextscale.jobs.pack.exchange import publish_chunks, read_records, to_chunks
from nextscale.jobs.pack.packers import Limits
from nextscale.jobs.pack.records import DOCUMENT, MEASURE, NOT_SELECTED, REASONS, SCATTER, Ints, Records, join
from nextscale.jobs.pack.sorting import order_of_keys
from nextscale.jobs.pack.steps import Context, receipt, unit_name

RANGES = 1024
"""The number of equal ranges of the id hash (cut key) by which documents are subsampled.

Tokens are totalled per range, so finding a subsampling threshold needs the documents of only one range.
"""


def measure(unit: Unit[int], context: Context, limits: Limits) -> Receipt:
    """Collect one window (a random subset of the documents), and mark those that cannot be packed.

    The documents are written sorted by their cut key, the id hash that decides which of them are used first.
    """
    output, window = context.output, unit.payload
    names = (unit_name(SCATTER, number) for number in range(context.scatters))
    read = (read_records(output, name, window, window + 1, context.windows, DOCUMENT) for name in names)
    documents = join(read, DOCUMENT)
    keys = context.cut_keys(documents["id"])
    # The sort is stable, so that among duplicates the first by file and row is kept.
    order = order_of_keys(keys)
    documents, keys = documents.take(order), keys[order]
    not_selected = documents["reason"] == NOT_SELECTED
    # If several reasons apply, the one assigned last wins.
    cost = context.cost.of(documents["tokens"], documents["pairs"])
    documents["reason"][cost > limits.cost] = REASONS.index("over_budget")
    documents["reason"][documents["tokens"] > limits.tokens] = REASONS.index("over_token_cap")
    documents["reason"][documents["tokens"] < 1] = REASONS.index("empty")
    chosen = np.flatnonzero(~not_selected)
    duplicates = chosen[1:][keys[chosen[1:]] == keys[chosen[:-1]]]  # equal keys mean equal ids
    documents["reason"][duplicates] = REASONS.index("duplicate")
    documents["reason"][not_selected] = NOT_SELECTED
    usable = documents["reason"] == 0
    ranges = (keys >> np.uint64(64 - RANGES.bit_length() + 1)).astype(np.int64)
    rejected = len(context.portions) * RANGES
    owner = np.where(usable, documents["portion"].astype(np.int64) * RANGES + ranges, rejected)
    tokens = np.bincount(owner, documents["tokens"], minlength=rejected + 1)[:rejected].astype("<i8")
    chunks = to_chunks(documents, owner, rejected + 1)
    publish_chunks(output, unit.name, [*chunks, tokens.tobytes()])
    return receipt(unit.name)


def read_window(context: Context, window: int) -> Records:
    """Read the `DOCUMENT` records that `measure` wrote for one window (a random subset of the documents).

    Rejected documents are included. The order depends only on the records' content.
    """
    return _read(context, window, 0, len(context.portions) * RANGES + 1, DOCUMENT)


def read_sums(context: Context, window: int) -> Ints:
    """Read the totals of packable tokens in one window (a random subset of the documents).

    The result has a row per data subset of the mixture, and a column per range of the id hash by which
    documents are subsampled.
    """
    sums = len(context.portions) * RANGES + 1
    return _read(context, window, sums, sums + 1, np.dtype("<i8")).reshape(-1, RANGES)


def read_range(context: Context, window: int, portion: int, number: int) -> Records:
    """Read the packable documents of one mixture subset whose id hash (cut key) lies in range `number`.

    Only the documents of one window, a random subset of all documents, are read.
    """
    chunk = portion * RANGES + number
    return _read(context, window, chunk, chunk + 1, DOCUMENT)


def _read(context: Context, window: int, start: int, end: int, dtype: np.dtype[Any]) -> Records:
    """Read the chunks `start` to `end` (exclusive) of the file that `measure` wrote for a window.

    A window is a random subset of the documents.
    """
    chunks = len(context.portions) * RANGES + 2
    return read_records(context.output, unit_name(MEASURE, window), start, end, chunks, dtype)
