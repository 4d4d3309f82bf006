"""Find the splits of a listed source.

The evidence is tried in the order of Hugging Face `datasets`: the dataset card, shards such as
`data/dev-00000-of-00004.parquet`, folder names, and file names. If that gives fewer than two splits, a
column, lists such as `test.txt`, or the folders in the paths of a table's images may give them.
"""

from __future__ import annotations

import re
import tarfile
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import cache, lru_cache, partial
from itertools import islice
from typing import Any

from nextscale.infra import storage
from nextscale.infra.errors import UserError
from nextscale.infra.splits import TEST, TRAIN, VALIDATION
from nextscale.infra.storage import FileInfo
from nextscale.infra.text import decode_file
from nextscale.jobs.sources.layouts.list_rows import MAX_WHOLE_BYTES, iter_list, may_be_list
from nextscale.jobs.sources.layouts.paths import Finder, PathError, Tree
from nextscale.jobs.sources.layouts.tars import is_tar, iter_headers, open_tar
from nextscale.jobs.sources.layouts.zips import DamagedZipError, read_file
from nextscale.jobs.sources.mapped.cells import as_label, cell, has_column
from nextscale.jobs.sources.mapped.rows import first_rows, is_any_table, iter_table
from nextscale.jobs.sources.selection.cards import Config
from nextscale.jobs.sources.selection.split_names import (
    find_enclosing,
    find_file_splits,
    find_keyword,
    find_shard_splits,
    find_split_folders,
    is_split,
    may_have_keyword,
)
from nextscale.jobs.sources.selection.split_uses import NO_SPLIT
from nextscale.jobs.sources.tabular.columns import column_key
from nextscale.jobs.sources.tabular.tables import count_values, parquet_files

_COLUMNS = ("split", "datasplit", "datasetsplit", "splitname", "partition", "set", "subset")
"""The names of columns that hold splits if their values have keywords, normalised by `column_key`."""
_MAX_SPLITS = 50
_MAX_LISTS = 50
"""The number of tables and text files in a folder of images above which none is searched for splits."""
_SAMPLE_ROWS = 100


@dataclass(frozen=True)
class FoundSplits:
    """A dataset's splits, with the evidence for them. Either each file has a split, or each row has one."""

    evidence: str
    sizes: Mapping[str, int]
    """The number of files or rows by the name of the split."""
    files: Mapping[str, str] = field(default_factory=dict)
    """The split of each file, by its path. It is empty if rows have their own splits."""
    column: str = ""
    """The column that holds a row's split, or its image's path. Empty: the path is the record's own name."""
    folders: Mapping[str, str] = field(default_factory=dict)
    """The split for each name of a folder, if the paths in rows give their splits."""

    @property
    def are_several(self) -> bool:
        """Whether the evidence tells at least two sets of records apart."""
        return len(self.sizes) > 1


def find_by_paths(paths: Sequence[str], configs: Sequence[Config], are_records: bool) -> FoundSplits | None:
    """Find the splits of files from the dataset card, or from their paths below the source.

    `are_records` says whether each file is a single image or video, rather than a table or an archive.
    """
    splits = ((path, one.find_split(path)) for one in reversed(configs) for path in paths)
    stated = {path: split for path, split in splits if split}
    evidence, found = _find_by_names([path for path in paths if path not in stated], are_records)
    return _of_files("the dataset card" if stated else evidence, found | stated, paths)


def find_by_column(tables: Sequence[FileInfo], column: str | None) -> FoundSplits | None:
    """Find the splits of rows from a column, which is guessed from the first table if it is None.

    Raises:
        UserError: the given column has too many different values.
    """
    tables = list(filter(is_any_table, tables))
    if not tables or not (name := column or _guess_column(tables[0])):
        return None
    sizes = sum((_count_splits(table, name) for table in tables), Counter[str]())
    if column and len(sizes) > _MAX_SPLITS:
        raise UserError(f"{column!r} has over {_MAX_SPLITS} values", tables[0].uri, "Correct splits.column")
    is_splits = (
        set(sizes) - {NO_SPLIT} if column else len(sizes) <= _MAX_SPLITS and any(map(find_keyword, sizes))
    )
    return FoundSplits(f"the column {name!r}", sizes, column=name) if is_splits else None


def assume_usual_splits(column: str) -> FoundSplits:
    """Return the usual splits for a column of `.json` sidecars, whose values are not read yet."""
    return FoundSplits(f"the column {column!r}", dict.fromkeys((TRAIN, VALIDATION, TEST), 1), column=column)


def find_by_lists(
    root: str, records: Mapping[str, FileInfo], others: Iterable[FileInfo], column: str | None
) -> FoundSplits | None:
    """Find the splits of a folder's images or videos from lists, such as `test.txt` or a table's column.

    Args:
        records: the images or videos, by path.
        others: the folder's files that belong to no image or video.
    """
    lists = list(filter(may_be_list, others))
    index = cache(partial(Tree, root, records.values()))
    splits: dict[str, str] = {}
    for file in lists if len(lists) <= _MAX_LISTS else ():
        for uri, split in _read_list(file, index, column):
            # A list such as `train_all.txt` may contain the others.
            if uri not in splits or find_keyword(splits[uri]) == TRAIN:
                splits[uri] = split
    found = {path: splits[file.uri] for path, file in records.items() if file.uri in splits} if splits else {}
    return _of_files("lists of files", found, records)


def find_by_named_paths(paths: Iterable[str], column: str) -> FoundSplits | None:
    """Find the splits of rows from the folders of their images or videos, whose paths are in a column."""
    sizes = Counter(path.rpartition("/")[0] for path in paths)
    splits, counts = find_split_folders(sizes), Counter[str]()
    for folder, size in sizes.items():
        counts[find_enclosing(folder, splits) or NO_SPLIT] += size
    if len(set(splits.values())) < 2:
        return None
    folders = {folder.rpartition("/")[2]: split for folder, split in sorted(splits.items())}
    return FoundSplits("the folders of the images", counts, column=column, folders=folders)


def find_inside_tars(files: Sequence[FileInfo]) -> FoundSplits | None:
    """Find the splits of the members of tars, if the first member of the first tar is in a split's folder."""
    tars = [file for file in files if is_tar(file.uri)]
    if not tars or not any(is_split(name) for path in _list_tar(tars[0], 1) for name in path.split("/")[:-1]):
        return None
    return find_by_named_paths((path for tar in tars for path in _list_tar(tar, None)), "")


def _find_by_names(paths: Sequence[str], are_records: bool) -> tuple[str, dict[str, str]]:
    if not may_have_keyword(paths):
        return "", {}
    if not are_records and (shards := find_shard_splits(paths)):
        return "file names", shards
    folders = [path.rpartition("/")[0] for path in paths]
    if splits := find_split_folders(set(folders)):
        own = {folder: find_enclosing(folder, splits) for folder in set(folders)}
        found = {path: split for path, folder in zip(paths, folders, strict=True) if (split := own[folder])}
        if len(set(own.values())) > 1 or not (named := find_file_splits(paths, are_records=are_records)):
            return "folder names", found
        return "file names", named
    return "file names", find_file_splits(paths, are_records=are_records)


def _of_files(evidence: str, found: dict[str, str], paths: Iterable[str]) -> FoundSplits | None:
    if not found:
        return None
    files = dict.fromkeys(paths, NO_SPLIT) | found
    return FoundSplits(evidence, Counter(files.values()), files)


def _choose_column(rows: Iterable[Mapping[str, Any]]) -> str | None:
    keys = {column_key(name): name for row in rows for name in row}
    return next((keys[key] for key in _COLUMNS if key in keys), None)


@lru_cache(maxsize=1 << 8)
def _guess_column(table: FileInfo) -> str | None:
    return _choose_column(row.cells for row in first_rows(table))


@lru_cache(maxsize=1 << 12)
def _count_splits(table: FileInfo, column: str) -> Counter[str]:
    """Count a table's rows by their value in a column. The result is cached, because discovery repeats."""
    if parquet_files([table]) and (values := count_values(table, column)) is not None:
        return sum(
            (Counter({as_label(one) or NO_SPLIT: n}) for one, n in values[: _MAX_SPLITS + 1]), Counter()
        )
    counts = Counter[str]()
    for row in iter_table(table, with_bytes=False):
        if len(counts) > _MAX_SPLITS:
            break
        if not row.reason:
            counts[as_label(cell(row.cells, column)) or NO_SPLIT] += 1
    return counts


def _read_list(file: FileInfo, index: Callable[[], Tree], column: str | None) -> Iterator[tuple[str, str]]:
    """Yield the location and the split of each file that a list names, if the list states splits."""
    rest = _iter_list_rows(file)
    rows = list(islice(rest, _SAMPLE_ROWS))
    name = column if any(has_column(row, column or "") for row in rows) else None
    name, own = name or (None if column else _choose_column(rows)), find_keyword(file.uri.rpartition("/")[2])
    if not rows or not (name or (own and not column)):
        return
    rows += rest
    if name and not column and not any(find_keyword(as_label(row.get(name)) or "") for row in rows):
        name = None
    for key in (key for key in rows[0] if key != name):
        sample = [path for row in rows[:_SAMPLE_ROWS] if (path := _path_in(row, key))]
        finder = Finder(index(), file, sample, stays_below=False)
        if 2 * sum(bool(_find_file(finder, path)) for path in sample) >= len(sample) > 0:
            for row in rows:
                split = as_label(cell(row, name)) if name else own
                if split and (uri := _find_file(finder, _path_in(row, key))):
                    yield uri, split
            return


def _iter_list_rows(file: FileInfo) -> Iterator[Mapping[str, Any]]:
    """Yield the readable rows of a list. A `.txt` file named after a split has one path per line."""
    if not (file.uri.lower().endswith(".txt") and find_keyword(file.uri.rpartition("/")[2])):
        yield from (row for row in iter_list(file) if isinstance(row, dict))
    elif file.bytes <= MAX_WHOLE_BYTES:
        with suppress(UnicodeDecodeError, DamagedZipError):
            yield from ({"path": line.strip()} for line in decode_file(read_file(file)).splitlines())


def _path_in(row: Mapping[str, Any], key: str) -> str:
    """Return the path in a cell. An integer counts only in an id column, since row numbers are no names."""
    value = row.get(key)
    is_id = type(value) is int and "id" in column_key(key)
    return str(value) if is_id or (isinstance(value, str) and key and not key.startswith("Unnamed")) else ""


def _find_file(finder: Finder, path: str) -> str | None:
    # A line may have a label or a caption after its path, as in `cats/1.jpg 3`.
    for one in filter(None, dict.fromkeys([path, path.rsplit(" ", 1)[0], re.split(r"[\t,; ]", path)[0]])):
        with suppress(PathError):
            return finder.find(one).uri
    return None


@lru_cache(maxsize=1 << 8)
def _list_tar(tar: FileInfo, limit: int | None) -> list[str]:
    """Return the names of a tar's first `limit` files, or of all its files, as far as the tar is readable."""
    names: list[str] = []
    with suppress(tarfile.TarError), storage.open_input(tar.uri) as stream, open_tar(stream, "r|") as archive:
        files = (
            one.name for one in iter_headers(archive) if one.isreg() and not storage.is_leftover(one.name)
        )
        names += islice(files, limit)
    return names
