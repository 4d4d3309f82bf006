"""Read texts from JSON records, which are one per line or in an array, and may be compressed.

This covers any such file, including those of Nemotron-CC, and the `.json.gz` files of Dolma and C4. Records
are read one at a time, and a line over the size limit is never held in memory.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import replace
from functools import lru_cache, partial
from itertools import islice
from typing import Any

from nextscale.infra.errors import one_line
from nextscale.infra.files.storage import FileInfo
from nextscale.jobs.ingest.sources import TextRecord
from nextscale.jobs.ingest.sources.files import is_jsonl, why_damaged
from nextscale.jobs.ingest.sources.listings.listing import Listing
from nextscale.jobs.ingest.sources.settings import NemotronCcSource, TextJsonlSource
from nextscale.jobs.ingest.sources.shards import Shard
from nextscale.jobs.ingest.sources.tabular.columns import column_key
from nextscale.jobs.ingest.sources.text_files.json_lines import is_json, iter_lines
from nextscale.jobs.ingest.sources.text_files.lines import packed_copies, read_head, require_text

WANTED = ".jsonl files"

_ESCAPES = 6
"""The maximum number of bytes that JSON's escapes need for one byte of text."""
_SAMPLE_LINES = 100
_SAMPLE_BYTES = 8 << 20

_OfFields = Callable[[str, Mapping[str, Any]], TextRecord]
"""A function that builds a text record from the location and the fields of a JSON object."""


def list_shards(source: TextJsonlSource | NemotronCcSource, files: Sequence[FileInfo]) -> Listing:
    """Return one shard per JSON file. A plain `.json` is only used if its first records contain a text."""
    listing, copies, key = Listing(), packed_copies(files), _key(source)
    for file in files:
        if not is_json(file.uri):
            continue
        if is_jsonl(file.uri) or (file.uri not in copies and _may_have_texts(file, key)):
            listing.append(Shard(f"{len(listing):06d}", (file,)))
        else:
            listing.ignored[file.uri] = copies.get(
                file.uri, f"JSON without a text in {key!r} in its first {_SAMPLE_LINES} records"
            )
    return listing


def read(
    source: TextJsonlSource | NemotronCcSource, shard: Shard, max_bytes: int, wanted: frozenset[str] | None
) -> Iterator[TextRecord]:
    """Yield a text record per line of the shard's file. A damaged file ends with one `damaged` record."""
    record = partial(_record, key=_key(source), max_bytes=max_bytes)
    return _json_records(shard.files[0].uri, record, max_bytes, wanted)


def _json_records(
    uri: str, record: _OfFields, max_bytes: int, wanted: frozenset[str] | None
) -> Iterator[TextRecord]:
    number = 0
    try:
        for line in iter_lines(uri, _ESCAPES * max_bytes):
            place = f"{uri}#{number:09d}"
            number += 1
            if line != b"" and (wanted is None or place in wanted):
                yield _of_line(place, line, record, max_bytes)
    except OSError as error:
        detail = why_damaged(error, f"from line {number} on")
        place = f"{uri}#{number:09d} damaged"
        if wanted is None or place in wanted:
            yield TextRecord(place, reason="damaged", detail=detail)


def _key(source: TextJsonlSource | NemotronCcSource) -> str:
    return source.text_key if isinstance(source, TextJsonlSource) else "text"


@lru_cache(maxsize=1 << 16)
def _may_have_texts(file: FileInfo, key: str) -> bool:
    """Return whether any of a file's first records has a text under `key`, or damage may hide them.

    The result is cached, because discovery repeats.
    """
    try:
        lines = islice(iter_lines(file.uri, _SAMPLE_BYTES), _SAMPLE_LINES)
        record = partial(_record, key=key, max_bytes=_SAMPLE_BYTES)
        if any(_of_line(file.uri, line, record, _SAMPLE_BYTES).text is not None for line in lines):
            return True
    except OSError as error:
        why_damaged(error, "")
        return not file.uri.lower().endswith(".json")
    require_text(read_head(file.uri), file.uri)
    return False


def _of_line(place: str, line: bytes | None, record: _OfFields, max_bytes: int) -> TextRecord:
    if line is None:
        return TextRecord(place, reason="too_many_bytes", detail=f"the limit is {max_bytes}")
    try:
        value: Any = json.loads(line)
    except (ValueError, RecursionError) as error:
        return TextRecord(place, reason="not_json", detail=one_line(error))
    fields = value if isinstance(value, dict) else {}
    return replace(record(place, fields), cells=fields)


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
