"""Read files of JSON records: one per line, in an array, or indented one after the other."""

from __future__ import annotations

import codecs
import re
import zipfile
import zlib
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import IO

from nextscale.infra.files import storage
from nextscale.infra.files.text import line_decoder
from nextscale.jobs.ingest.sources.files import DAMAGE
from nextscale.jobs.ingest.sources.text_files.json_array import DamagedError, iter_json_values
from nextscale.jobs.ingest.sources.text_files.lines import (
    Opener,
    iter_raw_lines,
    open_content,
    read_head,
    whole_lines,
)

_JSON = re.compile(
    r".*\.(jsonl?|ndjson|jsonlines|ldjson|jl)(\.(gz|zst|zstd|bz2|xz))?", re.IGNORECASE | re.DOTALL
)
_SPREAD = re.compile(rb'\s*(\[\s*([{"]|\]\s*\Z)|\{[ \t]*[\r\n]\s*")')
"""The pattern for the start of a JSON array of objects or strings, or of an indented object."""


def is_json(uri: str) -> bool:
    """Return whether a file name has the extension of JSON or JSON lines, compressed or not."""
    return _JSON.fullmatch(uri) is not None


def is_zipped_json(uri: str) -> bool:
    """Return whether a file is named as a zip of one JSON file, such as `part.jsonl.zip`."""
    return uri.lower().endswith(".zip") and is_json(uri[: -len(".zip")])


@contextmanager
def _open_zipped(uri: str) -> Iterator[IO[bytes]]:
    """Open the only JSON file in a zip. Damage raises a plain `OSError`, as for other compressions."""
    try:
        with storage.open_input(uri) as stream, zipfile.ZipFile(stream) as archive:
            members = [
                one
                for one in archive.infolist()
                if is_json(one.filename) and not storage.is_leftover(one.filename)
            ]
            if len(members) != 1 or members[0].flag_bits & 1:
                raise OSError("the zip must hold exactly one JSON file, without a password")
            with archive.open(members[0]) as member:
                yield member
    except (zipfile.BadZipFile, zlib.error, NotImplementedError) as error:
        raise OSError(str(error)) from error


def iter_records(
    uri: str, limit: int, start: int = 0, opener: Opener | None = None
) -> Iterator[tuple[int, bytes | None]]:
    """Yield the byte offset and the text of each JSON record, from the record at offset `start` on.

    A `start` of 0 reads the whole file. The text is in UTF-8, or unchanged if its encoding is unknown. A
    blank line gives empty bytes, and a record of more than `limit` bytes gives None. Inside an array, a
    record that is not valid JSON counts as damage to the file.

    Raises:
        OSError: the file is damaged, or cannot be read at the moment. `why_damaged` distinguishes the two.
    """
    opener = opener or (_open_zipped if is_zipped_json(uri) else None)
    head = read_head(uri, opener)
    mark = len(codecs.BOM_UTF8) if head.startswith(codecs.BOM_UTF8) else 0
    decode = line_decoder(whole_lines(head)[mark:])
    try:
        with open_content(uri, mark + start, opener) as stream:
            in_array = start > 0 and head[mark:].lstrip().startswith(b"[")
            is_spread = _is_spread(head[mark:])
            for offset, text in (
                _spread(stream, limit, start, in_array) if is_spread else _lines(stream, limit, start)
            ):
                yield offset, text if text is None or text.isascii() else _utf8(text, decode)
    except DAMAGE as error:
        raise error if isinstance(error, OSError) else OSError(str(error)) from error


def _is_spread(head: bytes) -> bool:
    """Return whether a file's first bytes show an array or indented JSON, instead of one record per line."""
    first, *others = head.strip().splitlines() or [b""]
    return _SPREAD.match(head) is not None and not (others and first.rstrip().endswith(b"]"))


def _lines(stream: IO[bytes], limit: int, offset: int) -> Iterator[tuple[int, bytes | None]]:
    after_return = False
    for size, line in iter_raw_lines(stream, limit):
        # CR CR LF is one line end. Windows produces it when CRLF is written in text mode.
        if not (after_return and line in (b"\r\n", b"\n")):
            yield offset, None if line is None else line.strip()
        offset += size
        after_return = line is not None and line.endswith(b"\r")


def _spread(stream: IO[bytes], limit: int, start: int, in_array: bool) -> Iterator[tuple[int, bytes | None]]:
    try:
        for offset, text in iter_json_values(stream, start, in_array):
            yield offset, text if len(text) <= limit else None
    except DamagedError as error:
        raise OSError(f"{error.problem} at byte {error.offset}") from error


def _utf8(line: bytes, decode: Callable[[bytes], str | None]) -> bytes:
    text = decode(line)
    return line if text is None else text.encode()
