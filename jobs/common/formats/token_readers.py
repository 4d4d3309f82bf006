"""Read tokenized documents and packs by index from the Parquet files of finished outputs.

A reader has no current position. To resume, a caller only has to keep one integer:

    reader = PackReader([folder])
    for state, documents in read_on(reader, state):
        ...  # keep `state`: with it, reading resumes after these documents
"""

from __future__ import annotations

from bisect import bisect_right
from collections import OrderedDict
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from itertools import accumulate
from typing import Any

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
import pyarrow.parquet as pq

from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.hardware.loader_memory import choose_cache_bytes
from nextscale.infra.outputs.manifest import read_files
from nextscale.jobs.common.formats.schemas import (
    DocumentTokens,
    check_format,
    from_row,
    read_format,
    read_schedules,
)
from nextscale.model.scales import ScaleSchedule

HELD_GROUPS = 64
"""The maximum number of decoded row groups that a reader caches. `choose_cache_bytes` limits their size."""

HELD_FOOTERS = 64
"""The number of Parquet footers that a reader caches. A stage can have hundreds of thousands of files."""


class Reader[Item]:
    """A random-access reader over the rows of many Parquet files, which caches recently read row groups."""

    def __init__(
        self,
        folders: Sequence[str],
        noun: str,
        prefix: str,
        columns: list[str] | None,
        to_item: Callable[[dict[str, Any]], Item],
    ) -> None:
        # The file list is kept in compact arrays, because there may be hundreds of thousands of files and
        # each process of a node has its own reader.
        files = [_list_files(folder, prefix) for folder in folders]
        self._folders, self._last_files = folders, list(accumulate(map(len, files)))
        self._paths = pa.chunked_array([table["path"].combine_chunks() for table in files], pa.string())
        rows = [table["rows"].to_numpy() for table in files]
        self._ends = np.cumsum(np.concatenate([np.empty(0, np.int64), *rows]))
        self._noun, self._columns, self._to_item = noun, columns, to_item
        self._footers: OrderedDict[int, pq.FileMetaData] = OrderedDict()
        self._held: OrderedDict[tuple[int, int], pa.Table] = OrderedDict()
        self._held_bytes, self._max_held_bytes = 0, choose_cache_bytes()

    def __getstate__(self) -> dict[str, Any]:
        # Each loader process would otherwise receive a copy of the cache.
        return vars(self) | {"_held": OrderedDict(), "_held_bytes": 0}

    def __len__(self) -> int:
        return int(self._ends[-1]) if len(self._ends) else 0

    def __getitem__(self, number: int) -> Item:
        """Read the item at an index.

        Raises:
            IndexError: the index is out of range.
            UserError: the file is missing, damaged or from a newer release.
        """
        file = self._file(number)
        row, group = number - (int(self._ends[file - 1]) if file else 0), 0
        with damage_named(f"{self._noun} {number}", self._uri(file)):
            while row >= (rows := self._footer(file).row_group(group).num_rows):
                row, group = row - rows, group + 1
            return self._to_item(self._group(file, group).slice(row, 1).to_pylist()[0])

    def schedules(self, number: int | None = None) -> dict[str, ScaleSchedule]:
        """Return the scale schedules of the file that holds item `number`, keyed by name.

        Without a number, return the schedules of all files, which requires reading every file's footer.
        """
        found: dict[str, ScaleSchedule] = {}
        for file in range(len(self._ends)) if number is None else [self._file(number)]:
            with damage_named("the file", self._uri(file)):
                found |= read_schedules(self._footer(file).schema.to_arrow_schema())
        return found

    def uri(self, number: int) -> str:
        """Return the URI of the file that holds item `number`."""
        return self._uri(self._file(number))

    def format(self, number: int) -> int:
        """Return the format version of the file that holds item `number`."""
        file = self._file(number)
        with damage_named("the file", self._uri(file)):
            return read_format(self._footer(file).schema.to_arrow_schema())

    def _file(self, number: int) -> int:
        if not 0 <= number < len(self):
            raise IndexError(f"{number} of {len(self)} rows")
        return int(np.searchsorted(self._ends, number, side="right"))

    def _uri(self, file: int) -> str:
        folder = self._folders[bisect_right(self._last_files, file)]
        return storage.join(folder, self._paths[file].as_py())

    def _footer(self, file: int) -> pq.FileMetaData:
        if file not in self._footers:
            with storage.open_input(self._uri(file)) as stream:
                footer = pq.read_metadata(stream)
            check_format(footer.schema.to_arrow_schema(), self._uri(file))
            self._footers[file] = footer
            if len(self._footers) > HELD_FOOTERS:
                self._footers.popitem(last=False)
        self._footers.move_to_end(file)
        return self._footers[file]

    def _group(self, file: int, group: int) -> pa.Table:
        """Read a row group through the cache, which keeps the latest group even if it exceeds the limit."""
        key = (file, group)
        if key not in self._held:
            with storage.open_input(self._uri(file)) as stream:
                parquet = pq.ParquetFile(stream, metadata=self._footer(file))
                self._held[key] = parquet.read_row_group(group, columns=self._columns, use_threads=False)
            self._held_bytes += self._held[key].get_total_buffer_size()
            while len(self._held) > (1 if self._held_bytes > self._max_held_bytes else HELD_GROUPS):
                self._held_bytes -= self._held.popitem(last=False)[1].get_total_buffer_size()
        self._held.move_to_end(key)
        return self._held[key]


def _list_files(folder: str, prefix: str) -> pa.Table:
    """List the path and row count of an output's files whose path starts with `prefix`, except catalogues."""
    files = read_files(folder, ["path", "rows"])
    is_catalogue = pc.match_substring(files["path"], "catalogue")
    return files.filter(pc.and_not(pc.starts_with(files["path"], prefix), is_catalogue))


class DocumentReader(Reader[DocumentTokens]):
    """A reader for the documents of finished `tokens/<name>` outputs, indexed in file order."""

    def __init__(self, folders: Sequence[str]) -> None:
        super().__init__(folders, "document", "data/", None, from_row)


class PackReader(Reader[list[DocumentTokens]]):
    """A reader for the packs of finished `packs/<stage>` outputs. Each pack is a list of documents.

    Packs are indexed in file order.

    Args:
        folders: the output folders.
        held_out: whether to read the packs of the validation split instead of the training packs.
    """

    def __init__(self, folders: Sequence[str], held_out: bool = False) -> None:
        prefix = "data/held-out-" if held_out else "data/packs-"
        super().__init__(folders, "pack", prefix, ["documents"], _documents)


def _documents(pack: dict[str, Any]) -> list[DocumentTokens]:
    return [from_row(document) for document in pack["documents"]]


def read_on[Item](reader: Reader[Item], state: int = 0) -> Iterator[tuple[int, Item]]:
    """Yield a reader's items from index `state` on, each with the index at which to resume after it."""
    for number in range(state, len(reader)):
        yield number + 1, reader[number]


@contextmanager
def damage_named(what: str, file: str) -> Iterator[None]:
    """Convert errors about a file's content into a one-line `UserError` that names the file.

    Raises:
        UserError: the file is damaged. Errors of the storage itself propagate unchanged.
    """
    try:
        yield
    except (ValueError, OSError, LookupError) as error:
        # Arrow reports damaged content as a plain OSError. Storage errors have an errno, or are of a
        # subclass.
        if isinstance(error, OSError) and (error.errno is not None or type(error) is not OSError):
            raise
        raise UserError(f"{what} is damaged ({error})", file, "Remove its folder and run again") from error
