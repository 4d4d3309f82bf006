"""Find the splits of a listed source.

The evidence is tried in the order of Hugging Face `datasets`: the dataset card, shards such as
`data/dev-00000-of-00004.parquet`, folder names, and file names. If that gives fewer than two splits, a
column, lists such as `test.txt`, or the folders in the paths of a table's images may give them.
"""

from __future__ import annotations

import tarfile
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import lru_cache
from itertools import islice

from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.files.storage import FileInfo
from nextscale.infra.outputs.splits import TEST, TRAIN, VALIDATION
from nextscale.jobs.ingest.sources.layouts.tars import is_tar, iter_headers, open_tar
from nextscale.jobs.ingest.sources.listings.listing import Listing
from nextscale.jobs.ingest.sources.mapped.cells import as_split, cell
from nextscale.jobs.ingest.sources.selection.cards import Config
from nextscale.jobs.ingest.sources.selection.split_lists import SplitLists
from nextscale.jobs.ingest.sources.selection.split_names import (
    find_enclosing,
    find_file_splits,
    find_keyword,
    find_shard_splits,
    find_split_column,
    find_split_folders,
    find_tag_column,
    is_split,
    may_have_keyword,
)
from nextscale.jobs.ingest.sources.selection.split_uses import NO_SPLIT
from nextscale.jobs.ingest.sources.table_reader import FIRST_ROWS, first_rows, is_any_table, iter_table
from nextscale.jobs.ingest.sources.tabular.columnar import count_values, is_columnar

_MAX_SPLITS = 50
_FIRST_MEMBERS = 32
"""The members of a tar that are searched for a split's folder. A README and lists often come first."""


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


def find_by_column(tables: Sequence[FileInfo], column: str | None, listing: Listing) -> FoundSplits | None:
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
    if len(sizes) > _MAX_SPLITS and ("split" in name.lower() or any(map(find_keyword, sizes))):
        listing.add_warning(
            f"the column {name!r} has over {_MAX_SPLITS} values, so it gives no splits, and test rows are "
            "trained on. Choose the rows with `where`"
        )
    is_splits = (
        set(sizes) - {NO_SPLIT} if column else len(sizes) <= _MAX_SPLITS and any(map(find_keyword, sizes))
    )
    return FoundSplits(f"the column {name!r}", sizes, column=name) if is_splits else None


def assume_usual_splits(column: str) -> FoundSplits:
    """Return the usual splits for a column of `.json` sidecars, whose values are not read yet."""
    return FoundSplits(f"the column {column!r}", dict.fromkeys((TRAIN, VALIDATION, TEST), 1), column=column)


def find_by_lists(
    root: str,
    records: Mapping[str, FileInfo],
    others: Iterable[FileInfo],
    column: str | None,
    listing: Listing,
) -> FoundSplits | None:
    """Find the splits of a folder's images or videos from lists, such as `test.txt` or a table's column.

    Args:
        records: the images or videos, by path.
        others: the folder's files that belong to no image or video.
        listing: the listing, which gets the used lists as companions, and warnings about the others.
    """
    splits = SplitLists(root, records.values(), others, column).read(listing)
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
    """Find the splits of the members of tars, if the first tar begins with files in a split's folder."""
    tars = [file for file in files if is_tar(file.uri)]
    first = _list_tar(tars[0], _FIRST_MEMBERS) if tars else []
    if not any(is_split(name) for path in first for name in path.split("/")[:-1]):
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


@lru_cache(maxsize=1 << 8)
def _guess_column(table: FileInfo) -> str | None:
    rows = [row.cells for row in first_rows(table)]
    if is_columnar(table.uri) and any("tags" in row for row in rows):  # Its first row is made up.
        rows = [row.cells for row in islice(iter_table(table.uri, with_bytes=False), FIRST_ROWS)]
    return find_split_column(name for row in rows for name in row) or find_tag_column(rows)


@lru_cache(maxsize=1 << 12)
def _count_splits(table: FileInfo, column: str) -> Counter[str]:
    """Count a table's rows by their value in a column. The result is cached, because discovery repeats."""
    if is_columnar(table.uri) and (values := count_values(table, column)) is not None:
        return sum(
            (Counter({as_split(one) or NO_SPLIT: n}) for one, n in values[: _MAX_SPLITS + 1]), Counter()
        )
    counts = Counter[str]()
    for row in iter_table(table.uri, with_bytes=False):
        if len(counts) > _MAX_SPLITS:
            break
        if not row.reason:
            counts[as_split(cell(row.cells, column)) or NO_SPLIT] += 1
    return counts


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
