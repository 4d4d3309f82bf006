"""Look up a record's result in earlier outputs, so that only the changed records of a source are redone.

Adding or removing one file moves all later files to other shards and drops, so whole units cannot be reused.
`JobSpec.earlier` lists the outputs that the same code and settings made from earlier versions of the source.
Results are read from those outputs, so no separate cache is stored.

Shapes: N is the number of records in the earlier outputs.
"""

from __future__ import annotations

import math
import tarfile
from array import array
from collections import OrderedDict
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import partial
from operator import itemgetter
from typing import Any, TypeVar

import numpy as np
import pyarrow as pa

from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.outputs.manifest import Output, Receipt, find_manifest, read_table

T = TypeVar("T")
Row = dict[str, Any]

ROW_RANGES = "row_ranges"
"""The key in a receipt's metadata that locates each reusable record in the unit's first table.

An entry is the hash of the record's inputs, the index of its first row, and its number of rows.
"""

_UNREADABLE = (UserError, OSError, ValueError, pa.ArrowException, tarfile.TarError)
"""The errors from reading an earlier output that are ignored.

An earlier output may be removed or damaged at any time. Its records are then computed again.
"""

_ROWS_PER_LOOKUP = 256
"""The number of rows that may be loaded for each lookup of a cheap result, on average.

Loading this many rows takes less time than measuring one small image.
"""

_FREE_ROWS = 200_000
"""The number of rows that may be loaded before `_ROWS_PER_LOOKUP` applies."""


class Earlier[T]:
    """An index from 64-bit record keys to results in earlier outputs. It is cheap to send to workers.

    Args:
        keys: the keys of the records in each file, by the file's URI. If several files have a record, the
            first file is used.
        load: the function that reads a file's results, keyed by record.
        held: the number of loaded files that are cached in memory.
        is_cheap: whether computing a result again is faster than loading a large file for it. If lookups are
            scattered over many such files, as after a source was shuffled, some then find nothing.
    """

    def __init__(
        self,
        keys: Mapping[str, Iterable[int]],
        load: Callable[[str], Mapping[int, T]],
        held: int = 4,
        is_cheap: bool = False,
    ) -> None:
        all_keys, files = array("Q"), array("i")
        for number, some in enumerate(keys.values()):
            all_keys.extend(some)
            files.extend(array("i", [number]) * (len(all_keys) - len(files)))
        self._keys_N = np.asarray(all_keys)
        # `np.unique` would make several more copies. The stable sort puts the first file of a key first.
        self._files_N = np.asarray(files)[self._keys_N.argsort(kind="stable")]
        self._keys_N.sort()
        is_first_N = np.ones(len(self._keys_N), bool)
        is_first_N[1:] = self._keys_N[1:] != self._keys_N[:-1]
        self._keys_N, self._files_N = self._keys_N[is_first_N], self._files_N[is_first_N]
        self._row_budget = _FREE_ROWS if is_cheap else math.inf
        self._uris, self._load, self._held = list(keys), load, held
        self._loaded: OrderedDict[str, Mapping[int, T]] = OrderedDict()

    def __bool__(self) -> bool:
        return bool(self._uris)

    def get(self, key: int, name: int | None = None) -> T | None:
        """Return the earlier result of the record with this key, or None if there is none.

        `name` is the record's key inside its file, if that differs from `key`.
        """
        if not self._uris:  # A first run looks up every record.
            return None
        at = int(np.searchsorted(self._keys_N, np.uint64(key)))
        if at == len(self._keys_N) or int(self._keys_N[at]) != key:
            return None
        uri = self._uris[self._files_N[at]]
        self._row_budget += _ROWS_PER_LOOKUP
        if uri not in self._loaded:
            if self._row_budget < 0:
                return None
            self._loaded[uri] = _load_or_empty(self._load, uri)
            self._row_budget -= len(self._loaded[uri])
        self._loaded.move_to_end(uri)
        if len(self._loaded) > self._held:
            self._loaded.popitem(last=False)
        return self._loaded[uri].get(key if name is None else name)


class _LazyRows(Mapping[int, T]):
    """The results in a table by key. Rows become Python objects only when they are requested.

    The first requests convert one row each. After many requests, converting the whole table is faster.
    """

    def __init__(self, table: pa.Table, spans: Mapping[int, slice], pick: Callable[[list[Row]], T]) -> None:
        self._table, self._spans, self._pick = table, spans, pick
        self._requests = 0
        self._rows: list[Row] = []

    def __getitem__(self, key: int) -> T:
        span = self._spans[key]
        self._requests += 1
        if not self._rows and self._requests > len(self._table) // 16:
            self._rows = self._table.to_pylist()
        return self._pick(self._rows[span] or self._table[span].to_pylist())

    def __iter__(self) -> Iterator[int]:
        return iter(self._spans)

    def __len__(self) -> int:
        return len(self._spans)


def earlier_rows(
    folders: Sequence[str], suffix: str, column: str = "sample_id", is_cheap: bool = False
) -> Earlier[Row]:
    """Index the reusable rows of earlier outputs by a column of ids or checksums.

    The index covers the tables in `folders` whose names end in `suffix`. Rows with a `reason`, which were
    rejected or errored, are left out. `Earlier` describes `is_cheap`.
    """
    manifests = ((folder, find_manifest(folder)) for folder in folders)
    uris = [storage.join(folder, path) for folder, one in manifests if one for path in one.paths(suffix)]
    load_keys = partial(_load_or_empty, partial(_index_rows, column=column, columns=[column, "reason"]))
    found = storage._concurrently(lambda uri: array("Q", load_keys(uri)), uris, folders[0]) if uris else []
    return Earlier(
        dict(zip(uris, found, strict=True)), partial(_index_rows, column=column), is_cheap=is_cheap
    )


def _index_rows(uri: str, column: str, columns: list[str] | None = None) -> Mapping[int, Row]:
    """Read a table, and index its rows as `rows_by` does, without converting them."""
    table = read_table(uri, columns)
    reasons = table["reason"].to_pylist() if "reason" in table.column_names else [None] * len(table)
    values = enumerate(table[column].to_pylist())
    spans = {key_of(value): slice(at, at + 1) for at, value in values if not reasons[at]}
    return _LazyRows(table, spans, itemgetter(0))


def earlier_row_ranges(folders: Sequence[str], is_cheap: bool = False) -> Earlier[list[Row]]:
    """Index the rows of earlier outputs by the hashes in their receipts' `ROW_RANGES`."""
    keys = {
        storage.join(folder, f"units/{name}.json"): array(
            "Q", (key for key, _, _ in receipt.metadata.get(ROW_RANGES, ()))
        )
        for folder in folders
        for name, receipt in Output(folder).receipts().items()
    }
    return Earlier(keys, _read_row_ranges, is_cheap=is_cheap)


def _read_row_ranges(receipt_uri: str) -> Mapping[int, list[Row]]:
    receipt = Receipt.model_validate_json(storage.read_bytes(receipt_uri))
    rows = read_table(storage.join(receipt_uri.rpartition("/units/")[0], receipt.files[0].path))
    if len(rows) != receipt.files[0].rows:  # A purge has removed rows, so the indices are wrong.
        return {}
    ranges = receipt.metadata.get(ROW_RANGES, ())
    return _LazyRows(rows, {key: slice(start, start + count) for key, start, count in ranges}, list)


def rows_by(uri: str, column: str = "sample_id", columns: list[str] | None = None) -> dict[int, Row]:
    """Read the rows of a table that have no rejection or error `reason`, keyed by `key_of(row[column])`."""
    rows = read_table(uri, columns).to_pylist()
    return {key_of(row[column]): row for row in rows if not row.get("reason")}


def key_of(value: int | str) -> int:
    """Return the 64-bit key for a value: an integer id itself, or the first 64 bits of a hex checksum."""
    return value if isinstance(value, int) else int(value[:16], 16)


def _load_or_empty[T](load: Callable[[str], Mapping[int, T]], uri: str) -> Mapping[int, T]:
    try:
        return load(uri)
    except _UNREADABLE:
        return {}
