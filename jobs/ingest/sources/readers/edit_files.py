"""Read edits that an index file lists by the paths of their images, which lie in folders or tars.

Paths in an index are untrusted. They are only looked up among the files listed below the source, so they
cannot leave it. Links that lead out of the source are not followed.
"""

from __future__ import annotations

import codecs
import os
import re
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass, field, replace
from itertools import islice
from pathlib import PurePosixPath
from typing import Any
from unicodedata import normalize

from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.files.storage import FileInfo
from nextscale.jobs.ingest.sources import AnyRecord, EditRecord, is_text
from nextscale.jobs.ingest.sources.drafts import Draft, TarMember, Unusable
from nextscale.jobs.ingest.sources.published.image_folders import find_folders
from nextscale.jobs.ingest.sources.shards import Shard, in_parts
from nextscale.jobs.ingest.sources.table_reader import TableRow, iter_table
from nextscale.jobs.ingest.sources.text_files.lines import read_head

Files = Mapping[str, FileInfo]
"""The listed files of a source, keyed by their path relative to the source's folder."""


_MEMBER = re.compile(r"(?P<tar>.*\.tar[^/#]*)#(?P<name>.*):(?P<offset>\d+)", re.DOTALL | re.IGNORECASE)


@dataclass(frozen=True)
class Entry:
    """An edit as an index file lists it, before its images are read.

    `pictures` are paths relative to the source, in order, with the output image last. `start` is the position
    from which to read the index to find this edit again.
    """

    start: int
    place: str
    pictures: tuple[str, ...] = ()
    instruction: str | None = None
    subset: str = ""
    task: str | None = None
    reason: str | None = None
    detail: str | None = None
    cells: Mapping[str, Any] | None = field(default=None, kw_only=True, compare=False)
    """The columns of the edit's row, for the conditions of the source's `where`."""


def by_path(uri: str, files: Iterable[FileInfo]) -> dict[str, FileInfo]:
    """Return a dictionary of the files, keyed by their path relative to the source at `uri`."""
    return {str(relative(uri, file)): file for file in files}


def relative(uri: str, file: FileInfo) -> PurePosixPath:
    """Return a file's path relative to its source. A tar member is placed as if unpacked next to its tar."""
    match = _MEMBER.fullmatch(file.uri)
    path = f"{match['tar'].rpartition('/')[0]}/{match['name']}" if match else file.uri
    return PurePosixPath(path.removeprefix(storage.absolute(uri).rstrip("/") + "/"))


def below(*parts: object) -> str:
    """Join untrusted path components into a relative path that stays inside the source.

    Raises:
        ValueError: a component is not text, or leads out of the source.
    """
    for part in parts:
        if not isinstance(part, str) or not part or not is_text(part) or "\0" in part or "://" in part:
            raise ValueError(f"{part!r:.100} is not a path")
        if part.startswith("/") or ".." in part.split("/"):
            raise ValueError(f"{part!r:.100} is outside the source's folder")
    return str(PurePosixPath(*map(str, parts)))


def from_root(uri: str, name: str) -> str | None:
    """Make an absolute path relative to the source. Return None if it is relative or outside the source."""
    root = storage.absolute(uri).rstrip("/")
    roots = (root,) if storage.is_remote(uri) or not name.startswith("/") else (root, os.path.realpath(root))
    return next((name[len(one) + 1 :] or "." for one in roots if f"{name}/".startswith(f"{one}/")), None)


def find_file(path: str, files: Files) -> FileInfo | None:
    """Look up a listed file by path, also accepting Windows backslashes and macOS's decomposed accents."""
    if path in files:
        return files[path]
    plain = str(PurePosixPath(path.replace("\\", "/")))
    spellings = (plain, normalize("NFC", plain), normalize("NFD", plain))
    return next((files[spelling] for spelling in spellings if spelling in files), None)


def leaves(uri: str, file: FileInfo) -> bool:
    """Return whether a listed file is a symbolic link that leads out of its source."""
    if storage.is_remote(uri):
        return False
    match = _MEMBER.fullmatch(file.uri)
    real = os.path.realpath(match["tar"] if match else file.uri)
    root = os.path.realpath(storage.absolute(uri)) + os.sep
    # In the cache of the Hugging Face hub, every file of a snapshot is a link into the repository's blobs.
    repository, is_cached, _ = root.rpartition("/snapshots/")
    return not (real.startswith(root) or (is_cached and os.path.dirname(real) == f"{repository}/blobs"))


def require_inside(uri: str, index: FileInfo) -> FileInfo:
    """Check that an index file is not a link out of its source, and return the file.

    Raises:
        UserError: the file is a link that leads out of the source.
    """
    if leaves(uri, index):
        raise UserError(
            "a link that leads out of the source's folder", index.uri, "Replace it with the file itself"
        )
    return index


def member(tar: FileInfo, name: str, offset: int, size: int) -> FileInfo:
    """Build the `FileInfo` for a tar member. Its URI includes the byte offset of the member's content."""
    return FileInfo(f"{tar.uri}#{name}:{offset}", size, tar.version)


def with_pictures(entry: Entry, folder: str, names: Iterable[object], instruction: Any) -> Entry:
    """Return a copy of an edit's index entry with its instruction and its image paths below `folder`.

    If one of `names` is not text or leads out of the source, the copy gets the reason `bad_path` instead.
    """
    try:
        pictures = tuple(below(folder, name) for name in names)
    except ValueError as error:
        return replace(entry, reason="bad_path", detail=str(error))
    return replace(entry, pictures=pictures, instruction=instruction if is_text(instruction) else None)


def cut(
    indexes: Iterable[tuple[tuple[FileInfo, ...], Iterable[Entry]]], files: Files, shard_records: int
) -> list[Shard]:
    """Split the edits that index files list into shards.

    Each shard holds its index files, followed by the images of its edits.

    Args:
        indexes: pairs of index files that are read together, and their entries, one per edit. Entries with
            the same `start` stay in one shard.
        files: all files of the source.
        shard_records: the approximate number of entries per shard.
    """
    shards: list[Shard] = []
    for index, entries in indexes:
        for part in in_parts(entries, shard_records, lambda entry: entry.start):
            found = (find_file(path, files) for entry in part for path in entry.pictures)
            pictures = dict.fromkeys(filter(None, found))
            shards.append(Shard(f"{len(shards):06d}", (*index, *pictures), len(part), part[0].start))
    return shards


def draft_entries(uri: str, shard: Shard, entries: Iterable[Entry]) -> Iterator[Draft]:
    """Yield the drafts of a shard's edits. `entries` must begin at the shard's start."""
    files = by_path(uri, shard.files)
    return (draft_edit(entry, uri, files) for entry in islice(entries, shard.records))


def draft_edit(entry: Entry, uri: str, files: Files) -> Draft:
    """Build the draft of an edit, whose images are among the `files` of the source at `uri`."""
    fields = {name: getattr(entry, name) for name in ("instruction", "subset", "task", "cells")}
    return add_images(EditRecord(entry.place, **fields), entry, uri, files)


def add_images(record: AnyRecord, entry: Entry, uri: str, files: Files) -> Draft:
    """Build the draft of an entry's record, with the files that the entry names, or with its reason."""
    if entry.reason:
        return Draft(record).reject(entry.reason, entry.detail)
    return Draft(record).with_media([_find_image(path, uri, files) for path in entry.pictures])


def _find_image(path: str, uri: str, files: Files) -> FileInfo | Unusable:
    if (file := find_file(path, files)) is None:
        return Unusable("no_file", f"{path} does not exist")
    if leaves(uri, file):
        return Unusable("bad_path", f"{path} is a link out of the source's folder")
    match = _MEMBER.fullmatch(file.uri)
    return TarMember(match["tar"], file.bytes, file.version, int(match["offset"])) if match else file


def folder_of_shard(uri: str, shard: Shard, entries: Iterable[Entry]) -> str:
    """Return the folder that a shard's image paths are relative to, inferred from the shard's listed files.

    `entries` must have their paths as the index spells them, without any folder prepended.
    """
    paths = list(by_path(uri, shard.files[1:]))
    names = [name for entry in islice(entries, shard.records) for name in entry.pictures]
    return next(iter(find_folders({"": names}, paths, share=0)[""]), ".")


def json_entries(json: FileInfo, start: int, make: Callable[[TableRow], Entry]) -> Iterator[Entry]:
    """Yield an entry for each element of a JSON array file, from the element at byte `start` on.

    A `start` of 0 reads the whole file. `make` builds an entry from an element. If the file is damaged, a
    final entry has the reason `not_json`.
    """
    head = read_head(json.uri)
    if not head.removeprefix(codecs.BOM_UTF8).lstrip().startswith(b"["):
        yield Entry(0, f"{json.uri}#{0:012d} damaged", reason="not_json", detail="not a JSON array")
        return
    # The names of these records count the byte order mark, which those of a table's rows do not.
    mark = len(codecs.BOM_UTF8) if head.startswith(codecs.BOM_UTF8) else 0
    for row in iter_table(json.uri, max(0, start - mark)):
        offset = row.start + mark if row.start else 0
        place = f"{json.uri}#{offset:012d}"
        if row.reason == "damaged":
            yield Entry(offset, f"{place} damaged", reason="not_json", detail=row.detail)
        elif row.reason and row.value is None:
            yield Entry(offset, place, reason=row.reason, detail=row.detail)
        else:
            yield replace(make(replace(row, start=offset, place=place)), cells=row.cells)
