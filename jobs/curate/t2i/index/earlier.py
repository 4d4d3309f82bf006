"""Access the images of all earlier drops as one indexed collection.

An image is identified by its *place*, the integer `drop number << 32 | row`.
"""

from __future__ import annotations

import posixpath
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path
from typing import Any

import numpy as np
import pyarrow as pa

from nextscale.infra.files import storage
from nextscale.infra.files.caches import find_cache_folder
from nextscale.infra.files.full_disk import scratch_folder
from nextscale.infra.outputs.large_tables import convert_to_matrix
from nextscale.infra.outputs.manifest import digest, open_table, read_manifest, read_table
from nextscale.infra.reporter import Reporter
from nextscale.infra.system.alive import in_turn
from nextscale.jobs.curate.t2i.index.rows import Rows, publish_rows, read_rows
from nextscale.jobs.curate.t2i.index.runs import Arrays, Run, Runs, Words

LOOKS = "data/looks.parquet"

_FOLDER = "copies-2"
"""The name of the index's folder in the cache. The number is the version of its format."""

_NAMES = "names"


class EarlierDrops:
    """The finished `t2i/deduplicated` outputs of earlier drops, with the cached index of their images."""

    def __init__(self, folders: Sequence[str], cache: str, report: Reporter) -> None:
        self.folders, self._report = folders, report
        self._home, self._cache = f"{posixpath.dirname(cache)}/", storage.join(cache, _FOLDER)
        caches = find_cache_folder() / _FOLDER
        # A search reads from millions of positions in the runs, which is too many requests for an object
        # store.
        self.local = caches / digest(cache)[:16] if storage.is_remote(cache) else Path(self._cache)

    def runs(self, kind: str, column: str, arrays: Callable[[pa.ChunkedArray, Words], Arrays]) -> list[Run]:
        """Return the segments ("runs") of the duplicate index for all earlier drops, building missing ones.

        `kind` names the index. `arrays` builds one drop's index arrays from the values of its `column` and
        from its images' ids, which are `drop number << 32 | row`.
        """

        def of_drop(number: int) -> Arrays:
            self._report.progress(number, len(self.folders), "earlier drops")
            values = read_table(storage.join(self.folders[number], LOOKS), [column])[column]
            places = np.arange(len(values), dtype=np.uint64) | np.uint64(number << 32)
            line = f"{read_manifest(self.folders[number]).partition}\n".encode()
            return {_NAMES: np.frombuffer(line + bytes(-len(line) % 8), np.uint64), **arrays(values, places)}

        def name(drops: range) -> str:
            folders = [self._relative_to_home(self.folders[number]) for number in drops]
            content = digest([folders, read_manifest(self.folders[drops[-1]]).hash])[:16]
            return f"{drops.start}-{drops.stop}-{content}"

        runs = Runs(self.local / kind, name, of_drop).of_first(len(self.folders))
        self._report.progress(len(self.folders), len(self.folders), "earlier drops")
        return runs

    def rows(self, places: Words, kind: np.dtype[Any]) -> Rows:
        """Read the stored signatures or embeddings of the given images of earlier drops.

        `places` has the images' ids, `drop number << 32 | row`, in ascending order. Each field of the
        structured dtype `kind` names a column of `data/looks.parquet` to read.
        """
        drops, firsts = np.unique(places >> 32, return_index=True)
        folders = {
            self._rows_of(folder, kind): folder for folder in (self.folders[drop] for drop in drops.tolist())
        }
        rows = np.split((places & 0xFFFFFFFF).astype(np.int64), firsts[1:])
        wanted = dict(zip(folders, rows, strict=True))
        return read_rows(wanted, kind, lambda uri: publish_rows(uri, _groups(folders[uri], kind)))

    def _rows_of(self, folder: str, kind: np.dtype[Any]) -> str:
        return storage.join(self._cache, "rows", digest([self._relative_to_home(folder), kind.names])[:32])

    def _relative_to_home(self, folder: str) -> str:
        """Return a folder's path relative to the home, so that the index stays valid if the home is moved."""
        return folder.removeprefix(self._home)


@contextmanager
def open_earlier(folders: Sequence[str], cache: str | None, report: Reporter) -> Iterator[EarlierDrops]:
    """Open the index of the earlier drops, and lock it for this process.

    Without a cache, the index is built in a temporary folder and lasts for one search.
    """
    with ExitStack() as stack:
        earlier = EarlierDrops(folders, cache or stack.enter_context(scratch_folder()), report)
        if folders:
            waiting = "another process is using the index of earlier drops; waiting for it"
            stack.enter_context(in_turn(earlier.local / "in_use", lambda: report.log(waiting)))
        yield earlier


def names_in(runs: Sequence[Run]) -> list[str]:
    """Return the names of the drops that the given index segments cover, oldest first."""
    return b"".join(run[_NAMES].tobytes() for run in runs).replace(b"\0", b"").decode().split("\n")[:-1]


def _groups(folder: str, kind: np.dtype[Any]) -> Iterator[Rows]:
    """Read a drop's image signatures (`data/looks.parquet`) as structured arrays of 1,024 rows at a time.

    The fields of the dtype `kind` name the columns to read.
    """
    names = list(kind.names or ())
    with open_table(storage.join(folder, LOOKS)) as parquet:
        for batch in parquet.iter_batches(1024, columns=names, use_threads=False):
            rows = np.empty(len(batch), kind)
            for name in names:
                field, column = kind[name], batch[name]
                rows[name] = (
                    convert_to_matrix(column, field.itemsize).view(field.base) if field.shape else column
                )
            yield rows
