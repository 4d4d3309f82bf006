"""Find the rows of a Parquet file that satisfy a condition, with one batch in memory at a time.

Row groups whose statistics exclude every condition are not read at all. Catalogues are sorted by source, so
a query for sources reads few groups; sample ids are hashes, so a query for ids reads only that column until
it finds a row.
"""

from __future__ import annotations

import re
from bisect import bisect_left
from collections.abc import Iterable, Iterator, Mapping, Sequence
from functools import reduce
from typing import Any, Protocol

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.parquet as pq

from nextscale.infra.outputs.manifest import open_table
from nextscale.jobs.ingest.sources.places import PIECE

Row = dict[str, Any]

_BATCH = 8192
_MASK_BATCH = 65536


class Condition(Protocol):
    """An interface for a filter on the values of a Parquet column."""

    def may_hold(self, low: Any, high: Any) -> bool:
        """Return whether a row group with the minimum `low` and maximum `high` could contain a match."""
        ...

    def passes(self, values: pa.Array) -> pa.Array:
        """Return a boolean mask of the values that meet the condition."""
        ...


class Among:
    """A condition that matches the values in a given set, and the lists with any item in that set."""

    def __init__(self, values: Iterable[Any]) -> None:
        self._values = sorted(set(values))

    def may_hold(self, low: Any, high: Any) -> bool:
        """Return whether any value in the set lies between `low` and `high`, inclusive."""
        at = bisect_left(self._values, low)
        return at < len(self._values) and bool(self._values[at] <= high)

    def passes(self, values: pa.Array) -> pa.Array:
        """Return a boolean mask of the values that are in the set. A list needs only one such item."""
        if not pa.types.is_list(values.type):
            return pc.is_in(values, pa.array(self._values, values.type))
        found = pc.is_in(pc.list_flatten(values), pa.array(self._values, values.type.value_type))
        rows = pc.list_parent_indices(values).filter(found)
        return pc.is_in(pa.array(range(len(values)), pa.int64()), rows.cast(pa.int64()))


class Showing:
    """A condition on a list of images, which matches if one of them has one of some checksums."""

    def __init__(self, *checksums: str) -> None:
        self._checksums = pa.array(checksums, pa.string())

    def may_hold(self, _low: Any, _high: Any) -> bool:
        """Return True, because a column of lists has no minimum and maximum."""
        return True

    def passes(self, values: pa.Array) -> pa.Array:
        """Return a boolean mask of the lists that have such an image."""
        found = pc.is_in(pc.list_flatten(values).field("sha256"), self._checksums)
        rows = pc.list_parent_indices(values).filter(found)
        return pc.is_in(pa.array(range(len(values)), pa.int64()), rows.cast(pa.int64()))


class Within:
    """A condition that matches the integers in any of the given ranges, including both ends."""

    def __init__(self, ranges: Iterable[tuple[int, int]]) -> None:
        ordered = sorted(ranges)
        self._low = np.array([low for low, _ in ordered], np.uint64)
        # A range may contain a later one, so use the highest end so far.
        self._high = np.maximum.accumulate(np.array([high for _, high in ordered], np.uint64))

    def may_hold(self, low: Any, high: Any) -> bool:
        """Return whether any of the ranges overlaps the interval from `low` to `high`."""
        return bool(np.any((self._low <= high) & (low <= self._high)))

    def passes(self, values: pa.Array) -> pa.Array:
        """Return a boolean mask of the values that lie in any of the ranges."""
        numbers = values.to_numpy(zero_copy_only=False)
        at = np.searchsorted(self._low, numbers, side="right") - 1
        return pa.array((at >= 0) & (numbers <= self._high[at]) if len(self._high) else numbers < 0)


class Called:
    """A condition that matches the records with the given names, and the clips of videos with these names."""

    def __init__(self, names: Iterable[str]) -> None:
        self._names = sorted(set(names))

    def may_hold(self, low: Any, high: Any) -> bool:
        """Return whether a string between `low` and `high` could start with one of the names."""
        return any(low[: len(name)] <= name <= high for name in self._names)

    def passes(self, values: pa.Array) -> pa.Array:
        """Return a boolean mask of the record names that match, with or without a clip's time suffix."""
        names = pa.array(self._names, values.type)
        videos = pc.replace_substring_regex(values, f"{PIECE}$", "")
        return pc.or_(pc.is_in(values, names), pc.is_in(videos, names))


class Ending:
    """A condition that matches the record names that end in one of the given names, after a `/` or `#`.

    A whole name also matches, and a clip's time suffix is ignored.
    """

    def __init__(self, names: Iterable[str]) -> None:
        ends = "|".join(re.escape(name) for name in sorted(set(names)))
        self._pattern = rf"(^|[/#])({ends})({PIECE})?$"

    def may_hold(self, _low: Any, _high: Any) -> bool:
        """Return True, because the minimum and maximum of a string column do not constrain its suffixes."""
        return True

    def passes(self, values: pa.Array) -> pa.Array:
        """Return a boolean mask of the record names that end in one of the given names."""
        return pc.match_substring_regex(values, self._pattern)


def matching(
    uri: str, conditions: Mapping[str, Condition], columns: Sequence[str] | None = None
) -> Iterator[Row]:
    """Yield the rows of a Parquet file that meet at least one of the conditions, in file order.

    Args:
        uri: a Parquet file, local or on S3.
        conditions: a condition for each column name. Columns that the file does not have are ignored.
        columns: the columns to read, with dots for the fields of structs. None reads all columns.
    """
    with open_table(uri) as file:
        known = {name: one for name, one in conditions.items() if name in file.schema_arrow.names}
        for group in range(file.num_row_groups):
            asked = {name: one for name, one in known.items() if _may_hold(file, group, name, one)}
            mask = _mask(file, group, asked) if asked else None
            if mask is not None and mask.true_count:
                yield from _rows(file, group, mask, columns)


def _may_hold(file: pq.ParquetFile, group: int, column: str, condition: Condition) -> bool:
    """Return whether a row group's statistics allow a value in `column` to meet the condition."""
    groups, schema = file.metadata.row_group(group), file.metadata.schema
    leaf = next((n for n in range(len(schema)) if schema.column(n).path == column), None)
    found = groups.column(leaf).statistics if leaf is not None else None
    # Sample ids are hashes, so every row group spans nearly their whole range.
    if column == "sample_id" or found is None or not found.has_min_max:
        return True
    return condition.may_hold(found.min, found.max)


def _mask(file: pq.ParquetFile, group: int, conditions: Mapping[str, Condition]) -> pa.BooleanArray:
    """Return a boolean mask of the rows in a row group that meet any condition, reading it in batches."""
    masks = [
        reduce(pc.or_, (pc.fill_null(one.passes(batch[name]), False) for name, one in conditions.items()))
        for batch in file.iter_batches(_MASK_BATCH, [group], list(conditions), use_threads=False)
    ]
    return pa.concat_arrays([pa.array([], pa.bool_()), *masks])


def _rows(
    file: pq.ParquetFile, group: int, mask: pa.BooleanArray, columns: Sequence[str] | None
) -> Iterator[Row]:
    at = 0
    wanted = None if columns is None else list(columns)
    for batch in file.iter_batches(_BATCH, [group], wanted, use_threads=False):
        yield from batch.filter(mask.slice(at, len(batch))).to_pylist()
        at += len(batch)
