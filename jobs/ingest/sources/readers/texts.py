"""Read texts from JSON records, which are one per line or in an array, and may be compressed.

This covers any such file, including those of Nemotron-CC, and the `.json.gz` files of Dolma and C4. Records
are read one at a time, and a line over the size limit is never held in memory.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import lru_cache, partial
from itertools import islice
from typing import Any

from nextscale.infra.files.storage import FileInfo
from nextscale.jobs.ingest.sources import TextRecord
from nextscale.jobs.ingest.sources.drafts import Draft
from nextscale.jobs.ingest.sources.files import is_jsonl
from nextscale.jobs.ingest.sources.listings.entries import facts_of
from nextscale.jobs.ingest.sources.listings.listing import Listing
from nextscale.jobs.ingest.sources.settings import NemotronCcSource, TextJsonlSource
from nextscale.jobs.ingest.sources.shards import Shard
from nextscale.jobs.ingest.sources.table_copies import find_copies
from nextscale.jobs.ingest.sources.table_reader import FIRST_ROWS, TableRow, iter_table
from nextscale.jobs.ingest.sources.tabular.columnar import Column
from nextscale.jobs.ingest.sources.tabular.columns import column_key
from nextscale.jobs.ingest.sources.text_files.json_array import MAX_ELEMENT_BYTES
from nextscale.jobs.ingest.sources.text_files.json_lines import is_json
from nextscale.jobs.ingest.sources.text_files.lines import read_head, require_text

WANTED = ".jsonl files"

ESCAPES = 6
"""The maximum number of bytes that JSON's escapes need for one byte of text."""

_OfFields = Callable[[str, Mapping[str, Any]], TextRecord]
"""A function that builds a text record from the location and the fields of a JSON object."""


def list_shards(source: TextJsonlSource | NemotronCcSource, files: Sequence[FileInfo]) -> Listing:
    """Return one shard per JSON file. A plain `.json` is only used if its first records contain a text."""
    listing, copies, key = Listing(), find_copies(files), _key(source)
    for file in files:
        if not is_json(file.uri):
            continue
        if is_jsonl(file.uri) or (file.uri not in copies and _may_have_texts(file, key)):
            listing.append(Shard(f"{len(listing):06d}", (file,)))
        else:
            listing.ignored[file.uri] = copies.get(
                file.uri, f"JSON without a text in {key!r} in its first {FIRST_ROWS} records"
            )
    return listing


def read_drafts(source: TextJsonlSource | NemotronCcSource, shard: Shard, max_bytes: int) -> Iterator[Draft]:
    """Yield a text per line of the shard. A damaged file ends with one `damaged` record."""
    record = partial(_record, key=_key(source), max_bytes=max_bytes)
    return map_rows(iter_rows(shard, ESCAPES * max_bytes), record)


def iter_rows(
    shard: Shard, max_row_bytes: int, expected: Sequence[str] = (), required: Sequence[Column] = ()
) -> Iterator[TableRow]:
    """Yield the rows of a shard that is a whole table, or a piece of one; see `iter_table`."""
    file = shard.files[0]
    return iter_table(
        file.uri,
        shard.start,
        shard.records or None,
        expected,
        required=required,
        by_line=True,
        offset=facts_of(file).get("offset", 0),
        max_row_bytes=max_row_bytes,
    )


def map_rows(rows: Iterator[TableRow], record: _OfFields) -> Iterator[Draft]:
    """Yield the text record that `record` builds from each row, or else the reason of the row."""
    for row in rows:
        if row.reason:
            yield Draft(TextRecord(row.place, reason=row.reason, detail=row.detail))
        else:
            yield Draft(record(row.place, row.cells).with_fields(cells=row.cells))


def may_have_rows(
    file: FileInfo, fits: Callable[[Mapping[str, Any]], bool], expected: Sequence[str] = ()
) -> bool:
    """Return whether any of a table's first rows fits, or damage may hide such rows."""
    for row in islice(iter_table(file.uri, expected=expected, by_line=True), FIRST_ROWS):
        if row.reason == "damaged":  # A plain `.json` that breaks off is more likely another document.
            return not file.uri.lower().endswith(".json")
        if fits(row.cells):
            return True
    return False


def _key(source: TextJsonlSource | NemotronCcSource) -> str:
    return source.text_key if isinstance(source, TextJsonlSource) else "text"


@lru_cache(maxsize=1 << 16)
def _may_have_texts(file: FileInfo, key: str) -> bool:
    """Return whether any of a file's first records has a text under `key`, or damage may hide them.

    The result is cached, because discovery repeats.
    """
    if may_have_rows(file, lambda cells: _record(file.uri, cells, key, MAX_ELEMENT_BYTES).text is not None):
        return True
    require_text(read_head(file.uri), file.uri)
    return False


def _record(place: str, fields: Mapping[str, Any], key: str, max_bytes: int) -> TextRecord:
    spelled = (fields[name] for name in fields if column_key(name) == column_key(key))
    text = fields[key] if key in fields else next(spelled, None)
    if not isinstance(text, str):
        return TextRecord(place, reason="no_text", detail=f"no text in {key!r}")
    return checked(place, text, max_bytes)


def checked(place: str, text: str, max_bytes: int) -> TextRecord:
    """Build a text record, or a rejected record if the text is too long or cannot be encoded as UTF-8."""
    try:
        size = len(text.encode())
    except UnicodeEncodeError:
        return TextRecord(place, reason="not_utf8", detail="half of a surrogate pair")
    if size > max_bytes:
        return TextRecord(place, reason="too_many_bytes", detail=f"{size} bytes, the limit is {max_bytes}")
    return TextRecord(place, text)
