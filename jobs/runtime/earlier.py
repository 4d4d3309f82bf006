"""Find a record's result in earlier outputs, so that a changed source costs only the records that changed.

Adding or removing one file moves all later ones to other shards and drops. `JobSpec.earlier` names outputs
that the same code and settings made from the source as it was. Nothing is stored twice.

Shapes: N records of those outputs.
"""

from __future__ import annotations

import tarfile
from collections import OrderedDict
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import partial
from typing import Any, Generic, TypeVar

import numpy as np
import pyarrow as pa

from nextscale.infra import storage
from nextscale.infra.errors import UserError
from nextscale.infra.manifest import find_manifest, read_table

T = TypeVar("T")
Row = dict[str, Any]

_UNREADABLE = (UserError, OSError, ValueError, pa.ArrowException, tarfile.TarError)
"""An earlier output may be removed or damaged at any time; its records are then computed again."""


class Earlier(Generic[T]):
    """An index from 64-bit keys of records to the files with their results. It is cheap to send to workers.

    Args:
        keys: by URI, those of the records in a file. Of several files with a record, the first counts.
        load: reads a file.
        held: how many files stay in memory.
    """

    def __init__(
        self, keys: Mapping[str, Iterable[int]], load: Callable[[str], Mapping[int, T]], held: int = 4
    ) -> None:
        parts = [np.fromiter(some, np.uint64) for some in keys.values()]
        self._keys_N, first_N = np.unique(np.concatenate([np.empty(0, np.uint64), *parts]), return_index=True)
        self._files_N = np.repeat(np.arange(len(parts), dtype=np.int32), [len(one) for one in parts])[first_N]
        self._uris, self._load, self._held = list(keys), load, held
        self._loaded: OrderedDict[str, Mapping[int, T]] = OrderedDict()

    def get(self, key: int, name: int | None = None) -> T | None:
        """The result of a record, if there is one. `name` is its key within its file, if that differs."""
        at = int(np.searchsorted(self._keys_N, np.uint64(key)))
        if at == len(self._keys_N) or int(self._keys_N[at]) != key:
            return None
        uri = self._uris[self._files_N[at]]
        if uri not in self._loaded:
            self._loaded[uri] = _or_nothing(self._load, uri)
        self._loaded.move_to_end(uri)
        if len(self._loaded) > self._held:
            self._loaded.popitem(last=False)
        return self._loaded[uri].get(key if name is None else name)


def earlier_rows(folders: Sequence[str], suffix: str, column: str = "sample_id") -> Earlier[Row]:
    """The rows without a `reason` in the tables with a suffix, by a column of ids or checksums."""
    manifests = ((folder, find_manifest(folder)) for folder in folders)
    uris = [storage.join(folder, path) for folder, one in manifests if one for path in one.paths(suffix)]
    keys = partial(_or_nothing, partial(rows_by, column=column, columns=[column, "reason"]))
    found = storage._concurrently(keys, uris, folders[0]) if uris else []
    return Earlier(dict(zip(uris, found, strict=True)), partial(rows_by, column=column))


def rows_by(uri: str, column: str = "sample_id", columns: list[str] | None = None) -> dict[int, Row]:
    """The rows of a table that have no `reason`, by `key_of` a column."""
    rows = read_table(uri, columns).to_pylist()
    return {key_of(row[column]): row for row in rows if not row.get("reason")}


def key_of(value: int | str) -> int:
    """An id, or the first 64 bits of a checksum in hex."""
    return value if isinstance(value, int) else int(value[:16], 16)


def _or_nothing(load: Callable[[str], Mapping[int, T]], uri: str) -> Mapping[int, T]:
    try:
        return load(uri)
    except _UNREADABLE:
        return {}
