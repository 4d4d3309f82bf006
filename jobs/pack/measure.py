"""Second step: sort each window's documents in cut order, and set aside those that no pack can hold.

A window's file has a chunk for each portion and range of cut keys, then one with rejected documents, then the
tokens in each range. So cutting the mixture only reads the sums, and the ranges that it cuts through.
"""

from __future__ import annotations

from typing import Any

import numpy as np

from nextscale.infra.manifest import Receipt
from nextscale.jobs.pack.exchange import publish_chunks, read_records, to_chunks
from nextscale.jobs.pack.packers import Limits
from nextscale.jobs.pack.records import DOCUMENT, NOT_SELECTED, REASONS, Ints, Records, join
from nextscale.jobs.pack.sorting import order_of_keys
from nextscale.jobs.pack.steps import Context, receipt, unit_name
from nextscale.jobs.runtime.units import Unit

RANGES = 1024
"""Ranges of cut keys."""


def measure(unit: Unit[int], context: Context, limits: Limits) -> Receipt:
    """Publish a window's documents in cut order, with reasons for those that no pack can hold."""
    output, window = context.output, unit.payload
    names = (unit_name("scatter", number) for number in range(context.scatters))
    read = (read_records(output, name, window, window + 1, context.windows, DOCUMENT) for name in names)
    documents = join(read, DOCUMENT)
    keys = context.cut_keys(documents["id"])
    # Stable, so that of several duplicates the first by file and row stays first.
    order = order_of_keys(keys)
    documents, keys = documents.take(order), keys[order]
    not_selected = documents["reason"] == NOT_SELECTED
    # The last reason written wins.
    cost = context.cost.of(documents["tokens"], documents["pairs"])
    documents["reason"][cost > limits.cost] = REASONS.index("over_budget")
    documents["reason"][documents["tokens"] > limits.tokens] = REASONS.index("over_token_cap")
    documents["reason"][documents["tokens"] < 1] = REASONS.index("empty")
    chosen = np.flatnonzero(~not_selected)
    duplicates = chosen[1:][keys[chosen[1:]] == keys[chosen[:-1]]]  # there is one key per id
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
    """All documents of a measured window, in an order that depends only on their content."""
    return _read(context, window, 0, len(context.portions) * RANGES + 1, DOCUMENT)


def read_sums(context: Context, window: int) -> Ints:
    """Usable tokens of a measured window, by portion (rows) and range of cut keys."""
    sums = len(context.portions) * RANGES + 1
    return _read(context, window, sums, sums + 1, np.dtype("<i8")).reshape(-1, RANGES)


def read_range(context: Context, window: int, portion: int, number: int) -> Records:
    """Usable documents of one portion and range of cut keys."""
    chunk = portion * RANGES + number
    return _read(context, window, chunk, chunk + 1, DOCUMENT)


def _read(context: Context, window: int, start: int, end: int, dtype: np.dtype[Any]) -> Records:
    """Chunks of a measured window."""
    chunks = len(context.portions) * RANGES + 2
    return read_records(context.output, unit_name("measure", window), start, end, chunks, dtype)
