"""Read captions from the lists in a folder: Hugging Face metadata files, COCO annotations, or any table.

A list is used if it has a column of paths and a column of captions, and if most of the files that it refers
to have no caption file. A record is still one file, named by its path, however many rows refer to it. A row
that leads to no file becomes a record of its own. If a list gives a video several rows with a start and an
end, each row is a span of the video with its own caption.
"""

from __future__ import annotations

import re
from collections.abc import Container, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import islice
from typing import Any

from nextscale.infra.errors import UserError
from nextscale.infra.files.git_lfs import pointer_error
from nextscale.infra.files.storage import FileInfo
from nextscale.jobs.ingest.sources import MAX_CAPTION_BYTES, canonical, is_text, json_caption
from nextscale.jobs.ingest.sources.layouts.list_rows import (
    LFS_POINTER,
    Broken,
    Row,
    has_text_cells,
    iter_list,
    may_be_list,
    parse_number,
)
from nextscale.jobs.ingest.sources.layouts.list_series import SAMPLED_FILES, find_useless_series
from nextscale.jobs.ingest.sources.layouts.parallel_lists import find_parallel_lists, read_parallel_lists
from nextscale.jobs.ingest.sources.layouts.paths import Finder, PathError, Tree
from nextscale.jobs.ingest.sources.layouts.sidecars import parse_sidecar
from nextscale.jobs.ingest.sources.layouts.takeout import DESCRIPTION, find_takeout_files
from nextscale.jobs.ingest.sources.layouts.zips import DamagedZipError, read_file
from nextscale.jobs.ingest.sources.listings.entries import with_columns, with_facts
from nextscale.jobs.ingest.sources.listings.listing import Listing
from nextscale.jobs.ingest.sources.mapped.cells import cell
from nextscale.jobs.ingest.sources.names import split
from nextscale.jobs.ingest.sources.settings import FolderSource, VideoFolderSource
from nextscale.jobs.ingest.sources.table_copies import find_copies
from nextscale.jobs.ingest.sources.tabular import list_columns as guess
from nextscale.jobs.ingest.sources.tabular.columns import find_column, format_columns
from nextscale.jobs.ingest.sources.tabular.spans import parse_span
from nextscale.jobs.ingest.sources.tabular.values import json_value
from nextscale.jobs.ingest.sources.text_files.workbooks import is_workbook

OTHER_CAPTIONS = "other_captions"
"""The key in a record's metadata that holds all its captions after the first."""

_SAMPLE_ROWS = 1000
_NOTES = 4
"""The number of lists that get a note of their own. More would hide the other notes of a summary."""
_SMALL_BYTES = 1 << 16
"""The size up to which a file may be taken for the annotation of one image; see `list_series`."""
_NOT_OPENED = (
    f"not searched for captions, because a sample of {SAMPLED_FILES} such files names no image or video; "
    "with image_key, all are searched"
)

_METADATA = re.compile(
    r".*[/#]metadata\.(csv|tsv|xlsx|jsonl|parquet|arrow)(\.\w+)?", re.IGNORECASE | re.DOTALL
)
_LIKE_START = re.compile(r"start|begin", re.IGNORECASE)
_COCO_OTHERS = re.compile(r".*[/#](instances|person_keypoints|panoptic|stuff|image_info)_[^/]*\.json")


@dataclass(slots=True)
class _Annotations:
    """The captions and metadata that the rows of lists give for one image or video."""

    metadata: Row
    captions: list[str] = field(default_factory=list)
    problem: str | None = None
    spans: list[dict[str, Any]] = field(default_factory=list)


@dataclass(frozen=True)
class _Layout:
    """The columns of a list that hold the paths, the captions, and the start and end of spans."""

    path: str
    caption: str | None
    times: tuple[str, str] | None
    has_text_cells: bool


class _UnusedError(Exception):
    """The error for a candidate file that is not used as a list. The message says why."""


class Lists:
    """A reader that collects the captions and metadata that a folder's lists give for its images or videos.

    Attributes:
        lost: a placeholder file for each row that leads to no file.
        auxiliary: the locations of the files, such as masks, that only secondary path columns refer to.
    """

    def __init__(
        self,
        source: FolderSource,
        kind: frozenset[str],
        tree: Tree,
        captioned: Container[str],
        preferred: Sequence[str] = (),
    ) -> None:
        """Prepare to read a folder's lists.

        `tree` holds the files that rows can refer to. `captioned` holds the locations of the files that have
        a caption file. `preferred` are names of caption columns that take precedence over the usual names.
        """
        self._source, self._kind, self._tree, self._captioned = source, kind, tree, captioned
        self._preferred = preferred
        self._parallel: dict[FileInfo, FileInfo] = {}
        self._is_told = source.image_key is not None or bool(source.caption_key)
        self._has_caption_files = any(file.uri in captioned for file in tree.files.values())
        self._said: dict[str, _Annotations] = {}
        self._seen: list[str] = []
        self._columns: dict[str, str | None] = {}
        self.lost: list[FileInfo] = []
        self.auxiliary: set[str] = set()

    @property
    def has_rows(self) -> bool:
        """Whether any row of a list has been assigned to a file."""
        return bool(self._said)

    def read(self, others: Sequence[FileInfo], listing: Listing, has_sidecars: bool = False) -> None:
        """Find and read the lists among `others`, and record in the listing whether each was used.

        `others` are the files that belong to no image. If `has_sidecars` is true, `caption_key` may be meant
        for the `.json` beside each image, so no list needs to match it.

        Raises:
            UserError: the columns are ambiguous, no list has the configured columns, a metadata file cannot
                be read, or a list is a Git LFS pointer.
        """
        is_needed = self._is_told or any(
            file.uri not in self._captioned for file in self._tree.files.values()
        )
        if not is_needed or not self._tree.files or self._source.caption_key == "":
            return
        described = self._read_takeout(others)
        listing.companions |= {file.uri for file in described}
        notes = (
            [f'{len(described):,} files of Google Takeout: captions in "{DESCRIPTION}"'] if described else []
        )
        self._parallel = find_parallel_lists(others, self._kind)
        for file in self._candidates([one for one in others if one not in described], listing):
            try:
                notes.append(f"{self._tree.path_of(file)[1:]}: {self._use(file, listing)}")
                listing.companions.add(file.uri)
            except _UnusedError as why:
                listing.ignored[file.uri] = str(why)
        if self._is_told and not notes and (self._source.image_key or not has_sidecars):
            keys = {name: getattr(self._source, name) for name in ("image_key", "caption_key")}
            wanted = " and ".join(f"{name} {key!r}" for name, key in keys.items() if key is not None)
            fix = f"Correct the setting; columns found: {format_columns(dict.fromkeys(self._seen))}"
            raise UserError(f"no file list matches {wanted}", self._source.uri, fix)
        listing.notes += notes[:_NOTES] + (
            [f"and {len(notes) - _NOTES} more lists"] if notes[_NOTES:] else []
        )
        self.auxiliary -= self._said.keys()
        if notes and (unnamed := len(self._tree.files) - len(self._said) - len(self.auxiliary)):
            listing.notes.append(f"files that are read although no row names them: {unnamed:,}")

    def read_columns(self, others: Sequence[FileInfo], listing: Listing) -> None:
        """Collect columns such as licences from the metadata files that `read` did not use for captions.

        Call this after `read`.
        """
        unused = (file for file in others if _is_metadata(file) and file.uri not in listing.companions)
        for file in unused if self._source.caption_key != "" else ():
            rows = list(iter_list(file))
            sample = [row for row in rows[:_SAMPLE_ROWS] if isinstance(row, dict)]
            finders = self._finders(file, rows, guess.path_columns(sample, self._kind) if sample else [])
            for column, finder in islice(finders.items(), 1):
                for row in (row for row in rows if isinstance(row, dict)):
                    own = _metadata(
                        {name: one for name, one in row.items() if name != column}, has_text_cells(file)
                    )
                    self._columns |= {
                        one.uri: canonical(own) for one in _iter_named_files(finder, [row], column)
                    }
                listing.companions.add(file.uri)
                listing.ignored.pop(file.uri, None)
                listing.notes.append(
                    f"{self._tree.path_of(file)[1:]}: metadata only; caption_key takes captions from it"
                )

    def with_columns(self, file: FileInfo) -> FileInfo:
        """Return a listed file with the metadata that `read_columns` found for it, if any."""
        return with_columns(file, found) if (found := self._columns.get(file.uri)) else file

    def described(self, file: FileInfo) -> FileInfo:
        """Return a listed file with the caption and metadata from its rows in tables such as `metadata.csv`.

        The file's own caption file takes precedence, unless the source sets `image_key` or `caption_key`.
        """
        said = self._said.get(file.uri)
        if said is None:
            return file
        if said.spans:
            return with_facts(file, spans=said.spans)
        captions = list(dict.fromkeys(said.captions))
        is_first = (self._is_told or file.uri not in self._captioned) and bool(captions or said.problem)
        others = captions[is_first:]
        metadata = canonical(said.metadata | ({OTHER_CAPTIONS: others} if others else {}))
        if not is_first:
            return with_facts(file, metadata=metadata)
        if not captions:
            return with_facts(file, caption_problem=said.problem, metadata=metadata)
        return with_facts(file, caption=captions[0], metadata=metadata)

    def _read_takeout(self, others: Sequence[FileInfo]) -> set[FileInfo]:
        """Assign the descriptions in Google Takeout's JSON files to their photos, and return those files."""
        used: set[FileInfo] = set()
        if self._source.image_key or self._source.caption_key not in (None, DESCRIPTION):
            return used
        layout = _Layout("title", DESCRIPTION, None, has_text_cells=False)
        for file, photos in find_takeout_files(others, self._tree.files.values()).items():
            with suppress(DamagedZipError):  # The file is reported when it is tried as a list.
                row = parse_sidecar(read_file(file, MAX_CAPTION_BYTES + 1))
                if {layout.path, DESCRIPTION} <= row.keys():
                    used.add(file)
                    for photo in photos:
                        self._add_row_to_file(photo, row, layout)
        return used

    def _candidates(self, others: Sequence[FileInfo], listing: Listing) -> list[FileInfo]:
        """Return the files that may be tables of image paths and captions, in the order in which to try them.

        Hugging Face metadata files come first, starting with the most deeply nested.
        """
        files = [file for file in others if may_be_list(file) and not _COCO_OTHERS.fullmatch(file.uri)]
        listing.ignored |= (copies := find_copies(files))
        files = [file for file in files if file.uri not in copies]
        small = [file for file in files if file.bytes <= _SMALL_BYTES and not _is_metadata(file)]
        skipped: set[FileInfo] = set()
        if not self._source.image_key:
            skipped = find_useless_series(small, self._tree.files.values(), _folder_and_type, self._has_paths)
            listing.ignored |= {file.uri: _NOT_OPENED for file in skipped}
        few = [file for file in files if file not in skipped]
        return sorted(few, key=lambda file: (-file.uri.count("/") if _is_metadata(file) else 1, file.uri))

    def _has_paths(self, file: FileInfo) -> bool:
        """Return whether a small file has a column that may name images or videos."""
        rows = [row for row in iter_list(file) if isinstance(row, dict)]
        return bool(guess.path_columns(rows, self._kind) or guess.name_columns(rows))

    def _use(self, file: FileInfo, listing: Listing) -> str:
        """Read a list's rows and assign them to their files. Return a note on what was found.

        Raises:
            _UnusedError: the file is not a list of this folder's files and their captions.
        """
        beside = self._parallel.get(file)
        joined = read_parallel_lists(file, beside, self._kind) if beside else None
        rest = iter(joined) if joined else iter_list(file)
        rows = list(islice(rest, _SAMPLE_ROWS))
        sample: guess.Rows = [row for row in rows if isinstance(row, dict)]
        if not sample:
            raise self._without_rows(file, rows)
        is_long = len(rows) == _SAMPLE_ROWS
        if is_long and (
            self._is_told or guess.path_columns(sample, self._kind) or guess.name_columns(sample)
        ):
            rows += rest
            sample = (
                guess.sample_columns((row for row in rows if isinstance(row, dict)), _SAMPLE_ROWS) or sample
            )
        self._seen += guess.columns_of(sample)
        paths = guess.path_columns(sample, self._kind)
        candidates = (
            self._find_configured_column(file, sample, self._source.image_key)
            or paths
            or guess.name_columns(sample)
        )
        captions = (
            self._find_configured_column(file, sample, self._source.caption_key)
            or list(filter(None, [find_column(guess.columns_of(sample), self._preferred, file.uri)]))
            or guess.likeliest_captions(sample, paths or guess.likeliest_paths(candidates))
        )
        if not candidates:
            where = f" in its first {_SAMPLE_ROWS:,} rows" if is_long else ""
            raise _UnusedError(f"no column seems to have paths of these files{where}; image_key can name one")
        if not captions and not self._is_told:
            raise _UnusedError("no column seems to have captions; caption_key can name one")
        rows += rest
        finders = self._finders(file, rows, list(dict.fromkeys([*candidates, *paths])))
        chosen = guess.likeliest_paths([name for name in candidates if name in finders] or candidates)
        self._require_relevant(file, rows, chosen[0], finders.get(chosen[0]), bool(paths))
        column = _require_one_column(chosen, "paths", "image_key", file)
        caption = _require_one_column(captions, "captions", "caption_key", file) if captions else None
        finder = finders.pop(column, None) or Finder(self._tree, file, (), True)
        before = len(self.lost)
        is_video = isinstance(self._source, VideoFolderSource)
        times = self._find_spans(file, rows, column, listing) if is_video else None
        layout = _Layout(column, caption, times, has_text_cells(file))
        for number, row in enumerate(rows):
            self._assign_row(file, number, row, layout, finder)
        for name, other in finders.items():
            self.auxiliary.update(one.uri for one in _iter_named_files(other, rows, name))
        said = [f"{len(rows):,} rows", f'paths in "{column}"', caption and f'captions in "{caption}"']
        if beside and joined:
            listing.companions.add(beside.uri)
            said[1:] = [f"captions in {self._tree.path_of(beside)[1:]}"]
        said.append(times and f'spans from "{times[0]}" to "{times[1]}"')
        lost = len(self.lost) - before
        said += [finder.note, f"{lost:,} without a file{' or a span' if times else ''}" if lost else None]
        return ", ".join(filter(None, said))

    def _find_spans(
        self, file: FileInfo, rows: Sequence[Row | Broken], column: str, listing: Listing
    ) -> tuple[str, str] | None:
        """Return the columns with the start and end of each row's span, if a video has several spans.

        If every video has only one, the times may say where a clip was cut from. The listing then gets a
        warning, unless the source names its columns. Times in an unknown unit cause the same warning.
        """
        readable = [row for row in rows if isinstance(row, dict)]
        if times := guess.span_columns(readable):
            spans = {(str(row.get(column)), *(str(cell(row, name)) for name in times)) for row in readable}
            if len(spans) > len({span[0] for span in spans}):
                return times
        names = guess.columns_of(readable)
        start = times[0] if times else next(filter(_LIKE_START.search, names), None)
        if start and not self._is_told:
            listing.warning = (
                f"{self._tree.path_of(file)[1:]} has times in {start!r}, but each caption is used for its "
                "whole video. If the rows are spans, use `kind: table` with columns.start and columns.end in "
                "seconds. Otherwise, set caption_key"
            )
        return None

    def _without_rows(self, file: FileInfo, rows: Sequence[Row | Broken]) -> Exception:
        if not rows or not isinstance(rows[0], Broken):
            return _UnusedError("has no rows that name files")
        if rows[0] is LFS_POINTER and not self._has_caption_files:
            return pointer_error(file.uri)
        if _is_metadata(file) and not self._has_caption_files:
            return UserError(rows[0].detail, file.uri, "Repair or remove it")
        why = (
            rows[0].detail if rows[0].reason == "too_many_bytes" or is_workbook(file.uri) else rows[0].reason
        )
        return _UnusedError(f"cannot be read as a list ({why}), so it gives no captions")

    def _find_configured_column(self, file: FileInfo, sample: guess.Rows, key: str | None) -> list[str]:
        """Return `[column]` for the table column that matches the configured name `key`, or [] if it is None.

        Raises:
            _UnusedError: the table has no such column.
        """
        if key is None:
            return []
        if column := find_column(guess.columns_of(sample), [key], file.uri):
            return [column]
        raise _UnusedError(f"no column {key!r}")

    def _finders(self, file: FileInfo, rows: list[Row | Broken], columns: list[str]) -> dict[str, Finder]:
        """Return a resolver from paths to files for each table column that refers to an existing file."""
        spread = rows[:: 1 + len(rows) // _SAMPLE_ROWS]
        finders = {}
        for name in columns:
            sample = [path for row in spread for path in _paths(row, name) if is_text(path)]
            finder = Finder(self._tree, file, sample, _is_metadata(file))
            if any(_iter_named_files(finder, rows, name)):
                finders[name] = finder
        return finders

    def _require_relevant(
        self, file: FileInfo, rows: list[Row | Broken], column: str, finder: Finder | None, has_paths: bool
    ) -> None:
        """Raise `_UnusedError` if a table of captions should not be used for this folder.

        That is the case if it refers to none of the folder's files, or mostly to files that have their own
        caption files. The source's `image_key` overrides both rules, and `caption_key` overrides the second.
        """
        if finder is None:
            if self._source.image_key or (has_paths and _is_metadata(file) and not self._has_caption_files):
                return
            raise _UnusedError("names none of the files here")
        if self._has_caption_files and not self._is_told:
            named = {one.uri for one in _iter_named_files(finder, rows, column)}
            if 2 * sum(uri in self._captioned for uri in named) > len(named):
                raise _UnusedError(
                    "the files that it names have caption files; set caption_key to prefer the list"
                )

    def _assign_row(
        self, file: FileInfo, number: int, row: Row | Broken, layout: _Layout, finder: Finder
    ) -> None:
        """Assign a row's captions and metadata to the files it refers to, or record the row as lost."""
        problem = row if isinstance(row, Broken) else None
        paths = _paths(row, layout.path)
        for path in paths:
            assert isinstance(row, dict)
            try:
                self._add_row_to_file(finder.find(path), row, layout)
            except PathError as error:
                problem = problem or Broken(error.reason, error.detail)
            except ValueError as error:
                problem = problem or Broken("bad_times", str(error))
        if problem or not paths:
            problem = problem or Broken("no_image", "the row has no path")
            stand_in = FileInfo(f"{file.uri}#{number:09d}", 0, "")
            self.lost.append(with_facts(stand_in, reason=problem.reason, detail=problem.detail))

    def _add_row_to_file(self, file: FileInfo, row: Row, layout: _Layout) -> None:
        """Add a row's captions or span to a file. The first row for the file also provides its metadata.

        Raises:
            ValueError: the row's times are not a span.
        """
        span = parse_span(*(cell(row, name) for name in layout.times)) if layout.times else None
        if span or file.uri not in self._said:
            others = {name: value for name, value in row.items() if name not in (layout.path, layout.caption)}
            said = _Annotations(_metadata(others, layout.has_text_cells))
            self._said.setdefault(file.uri, said)
        else:
            said = self._said[file.uri]
        captions = row.get(layout.caption) if layout.caption else None
        for value in captions if isinstance(captions, list) else [captions]:
            text, problem = json_caption(value)
            said.captions += guess.texts_in(text)
            if problem:
                said.problem = "caption_not_utf8" if layout.has_text_cells and not is_text(value) else problem
        if span:
            own = {"caption": said.captions[0]} if said.captions else {"caption_problem": said.problem}
            times = {"start": span[0], "end": span[1], "metadata": canonical(said.metadata)}
            self._said[file.uri].spans.append(own | times)


def _metadata(values: Row, is_table: bool) -> Row:
    if is_table:
        values = {name: parse_number(text) for name, text in values.items() if text}
    try:
        return {name: value for name, value in json_value(values).items() if value is not None}
    except RecursionError:
        return {}


def _paths(row: Row | Broken, column: str) -> list[str]:
    """Return the file paths in a row's column. An integer id stands for the file of that name."""
    value: Any = row.get(column) if isinstance(row, dict) else None
    return [str(value)] if type(value) is int else guess.texts_in(value)


def _iter_named_files(finder: Finder, rows: Sequence[Row | Broken], column: str) -> Iterator[FileInfo]:
    for row in rows:
        for path in _paths(row, column):
            with suppress(PathError):
                yield finder.find(path)


def _require_one_column(columns: list[str], what: str, setting: str, file: FileInfo) -> str:
    if len(columns) > 1:
        problem = f"several columns may have the {what}: {format_columns(columns)}"
        raise UserError(problem, file.uri, f"Choose one with the source's {setting}")
    return columns[0]


def _folder_and_type(file: FileInfo) -> tuple[str, str]:
    return file.uri.rpartition("/")[0], split(file.uri)[1]


def _is_metadata(file: FileInfo) -> bool:
    return _METADATA.fullmatch(file.uri) is not None
