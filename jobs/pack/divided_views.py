"""Divide the views of a repeated document among its copies, for `packing.compact`.

A copy shows one view per epoch, so the copies together need each view only once. Of R copies, copy r gets the
views r, r + R, r + 2R and so on. If there are more copies than views, each copy gets one view.

Shapes: V views, N codes of one view.
"""

from __future__ import annotations

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc

from nextscale.jobs.pack.records import Ints

_CODE_COLUMNS = ("targets", "changed", "changed_values")


def take_copies(table: pa.Table, rows: Ints, repeats: Ints, copies: Ints) -> pa.Table:
    """Take rows of a token table, each with only its own part of the document's views.

    Args:
        rows: the row of each copy in `table`.
        repeats: the number of each copy among the copies of its document, from 0.
        copies: the number of copies of the document of each row of `table`.
    """
    codes = _count_codes(table)
    views = pc.binary_length(table["targets"]).to_numpy() // np.maximum(1, 2 * codes)
    is_divided = (views > 1) & (copies > 1)
    if not is_divided[rows].any():
        return table.take(rows)
    stored = list(zip(*(table[name].to_pylist() for name in _CODE_COLUMNS), strict=True))
    parts = [
        _select_views(stored[row], views[row], codes[row], slice(repeat % views[row], None, copies[row]))
        if is_divided[row]
        else stored[row]
        for row, repeat in zip(rows.tolist(), repeats.tolist(), strict=True)
    ]
    taken = table.drop_columns(list(_CODE_COLUMNS)).take(rows)
    for name, values in zip(_CODE_COLUMNS, zip(*parts, strict=True), strict=True):
        taken = taken.append_column(name, pa.array(values, pa.binary()))
    return taken.select(table.column_names)


def _count_codes(table: pa.Table) -> Ints:
    """Return the number of codes in one view of each document."""
    segments = table["segments"].combine_chunks()
    flat = segments.flatten()
    lengths = pc.if_else(pc.equal(flat.field("kind"), "image"), flat.field("length"), 0).to_numpy()
    return np.bincount(pc.list_parent_indices(segments).to_numpy(), lengths, len(table)).astype(np.int64)


def _select_views(columns: tuple[bytes, ...], views: int, codes: int, chosen: slice) -> tuple[bytes, ...]:
    """Return a row's `_CODE_COLUMNS` with only some of its views."""
    targets_VN = np.frombuffer(columns[0], "<u2").reshape(views, codes)
    bits = np.unpackbits(np.frombuffer(columns[1], np.uint8), count=views * codes, bitorder="little")
    changed_VN, inputs_VN = bits.astype(bool).reshape(views, codes), np.zeros_like(targets_VN)
    inputs_VN[changed_VN] = np.frombuffer(columns[2], "<u2")
    mask = np.packbits(changed_VN[chosen], bitorder="little")
    return targets_VN[chosen].tobytes(), mask.tobytes(), inputs_VN[chosen][changed_VN[chosen]].tobytes()
