"""Concatenate, sort and convert Arrow tables in which a column may exceed 2 GiB.

Arrow's `binary` and `string` types have 32-bit offsets. `take` and `sort_by` first join a column's
chunks, and fail if those offsets overflow. Here, such a column gets the matching type with 64-bit offsets, on
which later calls of `take` and `sort_by` work too. All other columns keep their types.
"""

from __future__ import annotations

from collections.abc import Iterable

import numpy as np
import numpy.typing as npt
import pyarrow as pa
import pyarrow.compute as pc

_RELEASE_FROM_BYTES = 64 << 20


def merge_sorted(tables: Iterable[pa.Table], *keys: str) -> pa.Table:
    """Concatenate tables, and sort the rows stably by some columns. Missing columns are filled with nulls.

    If `tables` is a generator, each column is freed once it has been copied. The memory peaks at the size
    of the result plus that of its largest column.
    """
    table = _concatenate(list(tables))
    order = pc.sort_indices(table, [(key, "ascending") for key in keys])
    schema, columns, is_large = table.schema, table.columns, table.nbytes >= _RELEASE_FROM_BYTES
    is_sorted = np.array_equal(order, np.arange(len(order)))
    del table
    for at in range(len(columns)):
        for copy in (_join_chunks, lambda column: column if is_sorted else column.take(order)):
            columns[at] = copy(columns[at])
            if is_large:
                pa.default_memory_pool().release_unused()
    fields = [field.with_type(column.type) for field, column in zip(schema, columns, strict=True)]
    return pa.Table.from_arrays(columns, schema=pa.schema(fields, schema.metadata))


def convert_to_matrix(column: pa.Array | pa.ChunkedArray, width: int) -> npt.NDArray[np.uint8]:
    """Convert a binary column whose values all have `width` bytes to an array [N, width]."""
    if not len(column):
        return np.empty((0, width), np.uint8)
    fixed = column.cast(pa.binary(width))
    if isinstance(fixed, pa.ChunkedArray):
        fixed = fixed.chunk(0) if fixed.num_chunks == 1 else pa.concat_arrays(fixed.chunks)
    data = np.frombuffer(fixed.buffers()[1], np.uint8, len(fixed) * width, fixed.offset * width)
    return data.reshape(-1, width)


def _concatenate(tables: list[pa.Table]) -> pa.Table:
    """Concatenate tables, of which only some may have 64-bit offsets in a column."""
    try:
        return pa.concat_tables(tables, promote_options="default")
    except pa.ArrowTypeError:
        found = {(field.name, field.type) for table in tables for field in table.schema}

    def match_others(field: pa.Field) -> pa.Field:
        wide = _widen(field)
        return wide if (wide.name, wide.type) in found else field

    tables = [one.cast(pa.schema(map(match_others, one.schema), one.schema.metadata)) for one in tables]
    return pa.concat_tables(tables, promote_options="default")


def _join_chunks(column: pa.ChunkedArray) -> pa.Array | pa.ChunkedArray:
    if column.num_chunks < 2:
        return column
    try:
        return pa.concat_arrays(column.chunks)
    except pa.ArrowInvalid:  # The offsets overflow.
        return pa.concat_arrays(column.cast(_widen(pa.field("", column.type)).type).chunks)


def _widen(field: pa.Field) -> pa.Field:
    """Give a field's strings and bytes 64-bit offsets, also inside lists and structs."""
    type_ = field.type
    if pa.types.is_list(type_):
        return field.with_type(pa.list_(_widen(type_.value_field)))
    if pa.types.is_struct(type_):
        return field.with_type(pa.struct(map(_widen, type_)))
    return field.with_type({pa.binary(): pa.large_binary(), pa.string(): pa.large_string()}.get(type_, type_))
