"""Read any list of image URLs: a table in any format, or one URL per line.

The columns are guessed from the first rows of each file, so listing and reading make the same choice. A
shard's `start` is a row index in Parquet, a byte offset in a delimited table, and a record index in JSON.
"""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from dataclasses import replace
from functools import lru_cache
from itertools import islice
from typing import Any

from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.files.storage import FileInfo
from nextscale.jobs.ingest.sources import canonical, is_text, json_caption
from nextscale.jobs.ingest.sources.fetched import Link
from nextscale.jobs.ingest.sources.listings.listing import Listing
from nextscale.jobs.ingest.sources.settings import UrlListSource
from nextscale.jobs.ingest.sources.shards import Shard
from nextscale.jobs.ingest.sources.table_copies import find_copies
from nextscale.jobs.ingest.sources.table_reader import (
    TableRow,
    describe_unreadable,
    is_any_table,
    iter_table,
    split_table,
)
from nextscale.jobs.ingest.sources.tabular.columns import find_column, format_columns
from nextscale.jobs.ingest.sources.tabular.list_columns import KNOWN_NAMES, columns_of, texts_in
from nextscale.jobs.ingest.sources.tabular.url_columns import (
    IMAGE_URL_NAMES,
    SAMPLE_ROWS,
    URL_NAMES,
    guess_caption_column,
    guess_url_column,
)
from nextscale.jobs.ingest.sources.tabular.values import json_value
from nextscale.jobs.ingest.sources.text_files.delimited import is_table, open_table

_PLAIN_LIST = re.compile(r".*\.(txt|list|lst|urls)(\.(gz|zst|zstd|bz2|xz))?", re.IGNORECASE | re.DOTALL)


def list_shards(source: UrlListSource, files: Sequence[FileInfo]) -> Listing:
    """Split each file that contains URLs into shards of `shard_records` rows.

    Raises:
        UserError: no file has URLs, a column is ambiguous, or a column that the recipe names is missing.
    """
    listing = Listing(ignored=find_copies(files))
    found: dict[str, list[str]] = {}
    for file in files:
        is_delimited = is_table(file.uri) or _PLAIN_LIST.fullmatch(file.uri)
        if file.uri in listing.ignored or not (is_delimited or is_any_table(file)):
            continue
        url, caption = _columns(source, file)
        if url is None and not _is_damaged(source, file):
            problem = f"no column of URLs in its first {SAMPLE_ROWS} rows"
            listing.ignored[file.uri] = describe_unreadable(file) or problem
            continue
        if url is not None:
            said = [
                f"URLs in column {url!r}",
                f"captions in column {caption!r}"
                if caption
                else f"no captions, judging by the first {SAMPLE_ROWS} rows",
            ]
            if is_delimited:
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
        others = dict(row.cells)
        said = others.pop(caption_column, None) if caption_column else None
        caption, problem = json_caption(said)
        if isinstance(said, str) and not is_text(said):
            problem = "caption_not_utf8"
        cells = json_value(others)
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
    return tuple(split_table(file, source.shard_records, _expected(source), by_line=True))


def _rows(source: UrlListSource, file: FileInfo, start: int) -> Iterator[TableRow]:
    """Yield a file's rows from `start` on. A JSON value that is no object is a URL, and bytes are texts."""
    for row in iter_table(file.uri, start, expected=_expected(source), by_line=True):
        if row.value is not None:
            yield TableRow(row.start, row.place, {"url": row.value})
        elif bytes in map(type, row.cells.values()):
            yield replace(row, cells={name: _decode(cell) for name, cell in row.cells.items()})
        else:
            yield row


def _decode(cell: Any) -> Any:
    if not isinstance(cell, bytes):
        return cell
    return text if is_text(text := cell.decode("utf-8", "surrogateescape")) else None


def _expected(source: UrlListSource) -> list[str]:
    given = (source.url_column, source.caption_column)
    return [
        *KNOWN_NAMES,
        *IMAGE_URL_NAMES,
        *URL_NAMES,
        *(name for name in given if name and not name.isdigit()),
    ]
