"""Pictures listed in `.jsonl` files, also `.zst` and `.gz`, with a path, a caption and more per line.

A path is relative to the folder of the file that lists it and cannot leave that folder: not with `..`, not
as an absolute path or a URL, not through a link on the disk.
"""

from __future__ import annotations

import json
import os
from collections.abc import Iterator, Sequence
from dataclasses import replace
from typing import Any
from unicodedata import normalize

from nextscale.infra import storage
from nextscale.infra.manifest import digest
from nextscale.infra.storage import FileInfo
from nextscale.jobs.sources import MAX_CAPTION_BYTES, Record, json_caption
from nextscale.jobs.sources.files import is_jsonl, iter_lines, why_damaged
from nextscale.jobs.sources.settings import JsonlSource
from nextscale.jobs.sources.shards import Shard
from nextscale.jobs.sources.values import canonical, json_value

WANTED = ".jsonl files"

_LINE_BYTES = 4 * MAX_CAPTION_BYTES


def list_shards(_source: JsonlSource, files: Sequence[FileInfo]) -> list[Shard]:
    """One shard per list. Its version also covers all files below its folder, as it may name them."""
    lists = [file for file in files if is_jsonl(file.uri)]
    named: dict[str, list[str]] = {_folder(file.uri): [] for file in lists}
    for file in files:
        folder = "" if is_jsonl(file.uri) else file.uri
        while "/" in folder:
            folder = folder.rpartition("/")[0]
            if folder in named:
                named[folder].append(f"{file.uri[len(folder) + 1 :]} {file.bytes} {file.version}")
    below = {folder: digest(lines) for folder, lines in named.items()}
    return [
        Shard(f"{number:06d}", (replace(file, version=digest([file.version, below[_folder(file.uri)]])),))
        for number, file in enumerate(lists)
    ]


def read(
    source: JsonlSource, shard: Shard, max_bytes: int, wanted: frozenset[str] | None
) -> Iterator[Record]:
    """The records of a file, line by line. Damage gives one `damaged` record and ends the file."""
    uri = shard.files[0].uri
    for number, line in enumerate(_lines(uri)):
        damaged = isinstance(line, OSError)
        place = f"{uri}#{number:09d}{' damaged' if damaged else ''}"
        if line == b"" or (wanted is not None and place not in wanted):
            continue
        if isinstance(line, OSError):
            yield Record(place, reason="damaged", detail=why_damaged(line, f"from line {number} on"))
        else:
            yield _record(source, place, line, max_bytes)


def _lines(uri: str) -> Iterator[bytes | OSError | None]:
    """The lines of the file, followed by the error if it is damaged."""
    try:
        yield from iter_lines(uri, _LINE_BYTES)
    except OSError as error:
        yield error


def _record(source: JsonlSource, place: str, line: bytes | None, max_bytes: int) -> Record:
    if line is None:
        return Record(place, reason="not_json", detail=f"a line of more than {_LINE_BYTES} bytes")
    try:
        said = json.loads(line)
        row = json_value(said)
    except (ValueError, RecursionError):
        return Record(place, reason="not_json", detail="the line is no JSON")
    if not isinstance(row, dict):
        return Record(place, reason="not_json", detail="the line is no JSON object")
    path = row.pop(source.image_key, None)
    # JSON can encode lone surrogates, which are not text; a key that has some is a different key.
    replaced = row.pop(source.caption_key, None) is not None and source.caption_key not in said
    caption, problem = (None, "caption_invalid") if replaced else json_caption(said.get(source.caption_key))
    image, reason, detail = _picture(_folder(place.rpartition("#")[0]), path, max_bytes)
    return Record(place, image, caption, problem, reason=reason, detail=detail, metadata=canonical(row))


def _folder(uri: str) -> str:
    return uri.rpartition("/")[0]


def _picture(folder: str, path: Any, max_bytes: int) -> tuple[bytes | None, str | None, str | None]:
    """A picture's bytes, or the reason and detail if there are none."""
    if not isinstance(path, str) or not path:
        return None, "no_image", "the line has no path"
    if "://" in path:
        return None, "bad_path", "an address, not a path"
    # As written, and as other systems write it: with `\`, or with accents as separate characters.
    plain = path.replace("\\", "/")
    spellings = dict.fromkeys([path, plain, normalize("NFC", plain), normalize("NFD", plain)])
    try:
        uris = (_inside(folder, storage.join(folder, spelling)) for spelling in spellings)
        uri = next(filter(storage.exists, uris), None)
    except ValueError as error:
        return None, "bad_path", str(error)
    if uri is None:
        return None, "missing_file", f"no file {path}"
    size = storage.file_info(uri).bytes
    if size > max_bytes:
        return None, "too_many_bytes", f"{size} bytes, the limit is {max_bytes}"
    return storage.read_bytes(uri), None, None


def _inside(folder: str, uri: str) -> str:
    """The real path of a picture.

    Raises:
        ValueError: a link on the disk leads out of the folder, or the path is invalid.
    """
    if storage.is_remote(uri):
        return uri
    real, top = os.path.realpath(uri), os.path.realpath(folder)
    if os.path.commonpath([real, top]) != top:
        raise ValueError("a link leads out of the folder")
    return real
