"""Read the splits of a folder's images or videos from its lists.

A list states splits in one of three ways: by its name, as `test.txt` does; by a column such as `split` or
`is_train`; or by a flag after each path, as in CUB's `train_test_split.txt`.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from functools import cached_property
from itertools import islice
from typing import Any

from nextscale.infra.files.storage import FileInfo
from nextscale.infra.files.text import decode_file
from nextscale.infra.outputs.splits import TEST, TRAIN, VALIDATION
from nextscale.jobs.ingest.sources.layouts.list_rows import MAX_WHOLE_BYTES, iter_list, may_be_list
from nextscale.jobs.ingest.sources.layouts.list_series import SAMPLED_FILES, base_name, find_useless_series
from nextscale.jobs.ingest.sources.layouts.paths import Finder, PathError, Tree
from nextscale.jobs.ingest.sources.layouts.zips import DamagedZipError, read_file
from nextscale.jobs.ingest.sources.listings.listing import Listing
from nextscale.jobs.ingest.sources.mapped.cells import as_split, cell, has_column
from nextscale.jobs.ingest.sources.names import PICTURES, VIDEOS, split
from nextscale.jobs.ingest.sources.selection.split_names import (
    find_keyword,
    find_split_column,
    find_tag_column,
    is_split,
    remove_keyword,
)
from nextscale.jobs.ingest.sources.tabular.columns import column_key
from nextscale.jobs.ingest.sources.tabular.list_columns import Rows, columns_of, name_columns, path_columns
from nextscale.jobs.ingest.sources.text_files.json_lines import is_json

_SAMPLE_ROWS = 100

_ABOUT_SPLITS = re.compile(r"(?i)(?<![a-z])(split|partition|fold)s?(?![a-z])")
_FLAG_COLUMNS = {
    **dict.fromkeys(("istrain", "istraining", "istrainingimage"), (TEST, TRAIN)),
    "istest": (TRAIN, TEST),
    **dict.fromkeys(("isval", "isvalidation"), (TRAIN, VALIDATION)),
}
"""The splits for false and for true, by the normalised name of a column of flags."""
_FLAGS = {"0": 0, "false": 0, "1": 1, "true": 1}
_CELEBA_FLAGS = {"0": TRAIN, "1": VALIDATION, "2": TEST}


class SplitLists:
    """A reader of the splits in a folder's lists, which tells a listing what it used and what it did not."""

    def __init__(
        self, root: str, records: Collection[FileInfo], others: Iterable[FileInfo], column: str | None
    ) -> None:
        """Prepare to search `others`, the files that belong to no record, for the given or any column."""
        self._root, self._records, self._column = root, records, column
        self._lists = {file.uri: file for file in others if may_be_list(file)}
        self._id_lists: set[str] = set()

    def read(self, listing: Listing) -> dict[str, str]:
        """Return the split of each record that a list names, by the record's location."""
        splits: dict[str, str] = {}
        used, trained = set[str](), set[str]()
        files = self._choose_lists(listing)
        for file in files:
            for uri, name in self._read_list(file):
                used.add(file.uri)
                if find_keyword(name) == TRAIN:
                    trained.add(uri)
                # A list such as `train_all.txt` may contain the others.
                if uri not in splits or find_keyword(splits[uri]) == TRAIN:
                    splits[uri] = name
        listing.companions |= used | self._id_lists
        if 2 * (moved := sum(find_keyword(splits[uri]) != TRAIN for uri in trained)) > len(trained):
            listing.add_warning(
                f"{moved:,} of the {len(trained):,} files in training lists count for another split, whose "
                "lists name them too. If the lists are several folds, `exclude` all folds but one"
            )
        if len(splits) < len(self._records):
            self._warn_about_unused([file for file in files if file.uri not in used], listing)
        return splits

    @cached_property
    def _tree(self) -> Tree:
        return Tree(self._root, self._records)

    def _choose_lists(self, listing: Listing) -> list[FileInfo]:
        """Return the lists to open, which are all but the annotations of single images."""
        files = list(self._lists.values())
        if self._column or len(files) <= SAMPLED_FILES:
            return files
        images = set(map(base_name, self._records))
        plain = [file for file in files if base_name(file) in images or not _is_named_after_splits(file)]
        skipped = find_useless_series(
            plain, self._records, lambda file: split(file.uri)[1], lambda file: any(self._read_list(file))
        )
        if skipped:
            listing.notes.append(
                f"{len(skipped):,} files such as {min(file.uri for file in skipped)} give no splits, because "
                f"a sample of {SAMPLED_FILES} states none; with splits.column, all are searched"
            )
        return [file for file in files if file not in skipped]

    def _warn_about_unused(self, files: Sequence[FileInfo], listing: Listing) -> None:
        """Warn about the first file that gave no splits although its name or its size suggests some."""
        for file in () if self._column else files:
            name = base_name(file)
            bare = re.sub(r"(?i)[-_]?(list|files|ids|names)(?=\d*\Z)", "", name)  # UCF101 has `testlist01`.
            is_apart = is_split(bare) and find_keyword(bare) != TRAIN
            is_too_large = file.bytes > MAX_WHOLE_BYTES and not any(_iter_rows(file))
            if file.bytes and (is_apart or is_too_large or _covers_all_splits(name)):
                why = (
                    f"has over {MAX_WHOLE_BYTES:,} bytes"
                    if is_too_large
                    else "is not understood, or names other files"
                )
                listing.add_warning(
                    f"{self._tree.path_of(file)[1:]} {why}, so no split is taken from it, and test data may "
                    "be trained on. List the paths in train.txt and test.txt, or `exclude` this file"
                )
                return

    def _read_list(self, file: FileInfo) -> Iterator[tuple[str, str]]:
        """Yield the location and the split of each file that a list names, if the list states splits."""
        column, own = self._column, find_keyword(file.uri.rpartition("/")[2])
        rest = _iter_rows(file)
        if not column and _covers_all_splits(base_name(file)):
            own = None
            rest = iter(flagged) if (flagged := self._read_flagged_lines(file)) else _iter_table(file)
        rows = list(islice(rest, _SAMPLE_ROWS))
        if is_json(file.uri) and (name_columns(rows) or path_columns(rows, PICTURES | VIDEOS)):
            rows += rest  # In JSON, a key may be missing from the first rows.
        name = column if column and any(has_column(row, column) for row in rows) else None
        name = name or (None if column else find_split_column(columns_of(rows)) or find_tag_column(rows))
        flag = next((one for one in columns_of(rows) if column_key(one) in _FLAG_COLUMNS), None)
        if flag and not (name or column):
            name, rows = flag, [_name_flag(row, flag) for row in (*rows, *rest)]
        if not rows or not (name or (own and not column)):
            return
        rows += rest
        if name and not column and not any(find_keyword(as_split(row.get(name)) or "") for row in rows):
            name = None
        if found := self._find_paths(file, rows, [key for key in rows[0] if key != name]):
            key, finder = found
            for row in rows:
                stated = as_split(cell(row, name)) if name else own
                if stated and (uri := _find_file(finder, _path_in(row, key))):
                    yield uri, stated

    def _find_paths(self, file: FileInfo, rows: Rows, keys: Sequence[str]) -> tuple[str, Finder] | None:
        """Return the column of a list that names the folder's files, with a resolver for its paths."""
        for key in keys:
            sample = [path for row in rows[:_SAMPLE_ROWS] if (path := _path_in(row, key))]
            finder = Finder(self._tree, file, sample, stays_below=False)
            if 2 * sum(bool(_find_file(finder, path)) for path in sample) >= len(sample) > 0:
                return key, finder
        # The folder may hold only a part of the dataset. A word or a number could match a file by chance.
        for key in keys:
            paths = [path for row in rows if re.match(r"\S*\w[/._]\w|0\d\d", path := _path_in(row, key))]
            finder = Finder(self._tree, file, paths, stays_below=False)
            if any(_find_file(finder, path) for path in paths):
                return key, finder
        return None

    def _read_flagged_lines(self, file: FileInfo) -> Rows:
        """Return the rows of a list without a header in which a flag or a split's name follows each path."""
        pairs = [
            match.groups() for line in _read_lines(file) if (match := re.fullmatch(r"(.+)[\s,;](\w+)", line))
        ]
        flags, name = {flag for _, flag in pairs}, base_name(file).lower()
        numbers = set(filter(str.isdecimal, flags))
        if name == "list_eval_partition" and numbers:
            meanings = _CELEBA_FLAGS
        elif flags == {"0", "1"} and find_keyword(name) == TRAIN:
            meanings = {"1": TRAIN, "0": find_keyword(remove_keyword(name)) or TEST}
        elif file.uri.lower().endswith(".txt"):
            meanings = {flag: flag for flag in flags if is_split(flag)}
        else:
            return []
        paths: dict[str, str] = {}
        # CUB names its images by numbers, which `images.txt` resolves.
        index = self._lists.get(f"{file.uri.rpartition('/')[0]}/images.txt")
        if index and meanings and all(path.strip().isdecimal() for path, _ in pairs):
            paths = {words[0]: words[-1] for line in _read_lines(index) if (words := line.split(maxsplit=1))}
            self._id_lists.add(index.uri)
        known = ((path.strip(), meanings[flag]) for path, flag in pairs if flag in meanings)
        return [{"path": paths.get(path, path), "split": stated} for path, stated in known]


def _is_named_after_splits(file: FileInfo) -> bool:
    return bool(find_keyword(file.uri.rpartition("/")[2]) or _ABOUT_SPLITS.search(base_name(file)))


def _covers_all_splits(name: str) -> bool:
    """Return whether a name, such as `train_test_split` or `splits`, is that of a list of several splits.

    `train_test` and `train_val` are not: in Pascal VOC, they list the images of trains.
    """
    is_of_one = find_keyword(name) and not find_keyword(remove_keyword(name))
    return name.lower() == "list_eval_partition" or bool(_ABOUT_SPLITS.search(name) and not is_of_one)


def _name_flag(row: Mapping[str, Any], column: str) -> Mapping[str, Any]:
    """Return a row in which the name of a split replaces the flag in a column such as `is_train`."""
    flag = _FLAGS.get(str(row.get(column)).lower())
    return {**row, column: None if flag is None else _FLAG_COLUMNS[column_key(column)][flag]}


def _iter_rows(file: FileInfo) -> Iterator[Mapping[str, Any]]:
    """Yield the readable rows of a list. A `.txt` file named after a split has one path per line."""
    if file.uri.lower().endswith(".txt") and find_keyword(file.uri.rpartition("/")[2]):
        yield from ({"path": line} for line in _read_lines(file))
    else:
        yield from _iter_table(file)


def _iter_table(file: FileInfo) -> Iterator[Mapping[str, Any]]:
    return (row for row in iter_list(file) if isinstance(row, dict))


def _read_lines(file: FileInfo) -> list[str]:
    """Return the stripped lines of a `.txt` or `.csv` file, or no lines if the file is unreadable."""
    if file.bytes <= MAX_WHOLE_BYTES and file.uri.lower().endswith((".txt", ".csv")):
        with suppress(UnicodeDecodeError, DamagedZipError):
            return [line.strip() for line in decode_file(read_file(file)).splitlines()]
    return []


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
