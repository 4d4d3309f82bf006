"""Read any list of image URLs: Parquet, a delimited table, JSON records, or one URL per line.

The columns are guessed from the first rows of each file, so listing and reading make the same choice. A
shard's `start` is a row index in Parquet, a byte offset in a delimited table, and a record index in JSON.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from functools import lru_cache
from itertools import islice
from typing import Any

from nextscale.infra.errors import UserError, one_line
from nextscale.infra.files import storage
from nextscale.infra.files.storage import FileInfo
from nextscale.jobs.ingest.sources import MAX_CAPTION_BYTES, is_text, json_caption
from nextscale.jobs.ingest.sources.fetched import Link
from nextscale.jobs.ingest.sources.files import why_damaged
from nextscale.jobs.ingest.sources.listings.listing import Listing
from nextscale.jobs.ingest.sources.settings import UrlListSource
from nextscale.jobs.ingest.sources.shards import Shard
from nextscale.jobs.ingest.sources.tabular.columns import find_column, format_columns
from nextscale.jobs.ingest.sources.tabular.list_columns import KNOWN_NAMES, columns_of, texts_in
from nextscale.jobs.ingest.sources.tabular.tables import Lost, count_rows, iter_rows, parquet_files
from nextscale.jobs.ingest.sources.tabular.url_columns import (
    IMAGE_URL_NAMES,
    SAMPLE_ROWS,
    URL_NAMES,
    guess_caption_column,
    guess_url_column,
)
from nextscale.jobs.ingest.sources.tabular.values import (
    canonical,
    holds_text,
    is_bytes,
    json_value,
    plain,
    text_bytes,
)
from nextscale.jobs.ingest.sources.text_files.delimited import is_table, open_table
from nextscale.jobs.ingest.sources.text_files.json_lines import is_json, iter_lines
from nextscale.jobs.ingest.sources.text_files.lines import packed_copies

_PLAIN_LIST = re.compile(r".*\.(txt|list|lst|urls)(\.(gz|zst|zstd|bz2|xz))?", re.IGNORECASE | re.DOTALL)


@dataclass(frozen=True)
class _Row:
    """A row of a URL list in any format, with JSON values. `start` is the position to resume reading at."""

    start: int
    place: str
    cells: dict[str, Any] = field(default_factory=dict)
    reason: str | None = None
    detail: str | None = None


def list_shards(source: UrlListSource, files: Sequence[FileInfo]) -> Listing:
    """Split each file that contains URLs into shards of `shard_records` rows.

    Raises:
        UserError: no file has URLs, a column is ambiguous, or a column that the recipe names is missing.
    """
    listing = Listing(ignored=packed_copies(files))
    found: dict[str, list[str]] = {}
    for file in files:
        is_list = is_table(file.uri) or is_json(file.uri) or _PLAIN_LIST.fullmatch(file.uri)
        if file.uri in listing.ignored or not (is_list or parquet_files([file])):
            continue
        url, caption = _columns(source, file)
        if url is None and not _is_damaged(source, file):
            listing.ignored[file.uri] = f"no column of URLs in its first {SAMPLE_ROWS} rows"
            continue
        if url is not None:
            said = [
                f"URLs in column {url!r}",
                f"captions in column {caption!r}"
                if caption
                else f"no captions, judging by the first {SAMPLE_ROWS} rows",
            ]
            if not is_json(file.uri) and is_list:
                said += open_table(file.uri, _expected(source)).notes
            found.setdefault(", ".join(said), []).append(file.uri)
        for start, records in _spans(source, file):
            listing.append(Shard(f"{len(listing):06d}", (file,), records, start))
    if files and not listing:
        problem = f"none of its {len(files)} files has rows with URLs that start with http:// or https://"
        raise UserError(problem, source.uri, "Correct uri, or name the column with url_column")
    for said_of_all, (first, *others) in found.items():
        name = first.removeprefix(f"{storage.absolute(source.uri).rstrip('/')}/")
        listing.notes.append(f"{name}{f' and {len(others)} more' if others else ''}: {said_of_all}")
    return listing


def links(source: UrlListSource, shard: Shard) -> Iterator[Link]:
    """Yield the links of a shard in row order. All columns except the caption become metadata."""
    (file,) = shard.files
    url_column, caption_column = _columns(source, file)
    for row in islice(_rows(source, file, shard.start), shard.records):
        if row.reason:
            yield Link(row.place, reason=row.reason, detail=row.detail)
            continue
        said = row.cells.pop(caption_column, None) if caption_column else None
        caption, problem = json_caption(said)
        if isinstance(said, str) and not is_text(said):
            problem = "caption_not_utf8"
        cells = json_value(row.cells)
        metadata = canonical({name: value for name, value in cells.items() if value not in (None, "")})
        if url := next(iter(texts_in(cells.get(url_column))), "").strip():
            yield Link(row.place, url, caption, problem, None, metadata)
        else:
            yield Link(row.place, None, caption, problem, None, metadata, "no_url", "the row has no URL")


@lru_cache(maxsize=1 << 12)
def _columns(source: UrlListSource, file: FileInfo) -> tuple[str | None, str | None]:
    """Return the names of a file's URL and caption columns. The result is cached, as discovery repeats."""
    readable = (row.cells for row in _rows(source, file, 0) if row.reason != "not_parquet")
    rows = list(islice(readable, SAMPLE_ROWS))
    columns = columns_of(rows)

    def named(name: str, setting: str) -> str:
        if (column := find_column(columns, [name], file.uri)) is None:
            raise UserError(
                f"no column {name!r}", file.uri, f"Correct {setting}; columns: {format_columns(columns)}"
            )
        return column

    is_named = source.url_column and find_column(columns, [source.url_column], file.uri)
    if not (url := is_named or guess_url_column(rows, file.uri)):
        return None, None
    if source.url_column:
        url = named(source.url_column, "url_column")
    if source.caption_column is None:
        return url, guess_caption_column(rows, url, file.uri)
    return url, named(source.caption_column, "caption_column") if source.caption_column else None


def _is_damaged(source: UrlListSource, file: FileInfo) -> bool:
    """Return whether a file is unreadable from its first row, in which case it may still be a URL list."""
    first = next(_rows(source, file, 0), None)
    return first is not None and first.reason in ("not_parquet", "damaged")


@lru_cache(maxsize=1 << 12)
def _spans(source: UrlListSource, file: FileInfo) -> tuple[tuple[int, int], ...]:
    """Return the start position and the number of rows of each shard of a file."""
    size = source.shard_records
    if parquet_files([file]):
        rows = count_rows(file)
        return tuple((start, min(size, rows - start)) for start in range(0, rows, size))
    starts = (row.start for row in _rows(source, file, 0))
    return tuple((start, 1 + sum(1 for _ in islice(starts, size - 1))) for start in starts)


def _rows(source: UrlListSource, file: FileInfo, start: int) -> Iterator[_Row]:
    if parquet_files([file]):
        return _parquet_rows(file, start)
    if is_json(file.uri):
        return _json_rows(file.uri, start)
    rows = open_table(file.uri, _expected(source)).rows(start)
    return (
        _Row(row.offset, f"{file.uri}#{row.offset:012d}", dict(row.cells), row.reason, row.problem)
        for row in rows
    )


def _expected(source: UrlListSource) -> list[str]:
    given = (source.url_column, source.caption_column)
    return [
        *KNOWN_NAMES,
        *IMAGE_URL_NAMES,
        *URL_NAMES,
        *(name for name in given if name and not name.isdigit()),
    ]


def _parquet_rows(file: FileInfo, start: int) -> Iterator[_Row]:
    for number, (place, row) in enumerate(iter_rows(file.uri, [], start), start):
        if isinstance(row, Lost):
            yield _Row(number, place, reason="not_parquet", detail=row.problem)
        else:
            yield _Row(number, place, {name: _cell(scalar) for name, scalar in row.items()})


def _cell(scalar: Any) -> Any:
    """Convert an Arrow scalar to a JSON value. Invalid UTF-8 in a string is kept as lone surrogates."""
    data = text_bytes(scalar) if holds_text(scalar.type) else None
    if data is None:
        return plain(scalar)
    text = data.decode("utf-8", "surrogateescape")
    return text if is_text(text) or not is_bytes(scalar.type) else None


def _json_rows(uri: str, start: int) -> Iterator[_Row]:
    number = -1
    try:
        for number, line in enumerate(iter_lines(uri, 4 * MAX_CAPTION_BYTES)):
            if number >= start and line != b"":
                yield _json_row(number, f"{uri}#{number:09d}", line)
    except OSError as error:
        detail = why_damaged(error, f"from line {number + 1} on")
        yield _Row(number + 1, f"{uri}#{number + 1:09d} damaged", reason="damaged", detail=detail)


def _json_row(number: int, place: str, line: bytes | None) -> _Row:
    if line is None:
        return _Row(number, place, reason="not_json", detail=f"more than {4 * MAX_CAPTION_BYTES} bytes")
    try:
        value = json.loads(line)
        json_value(value)  # This raises now if the value is nested too deeply to be converted later.
    except (ValueError, RecursionError) as error:
        return _Row(number, place, reason="not_json", detail=one_line(error))
    return _Row(number, place, value if isinstance(value, dict) else {"url": value})
