"""Read dialogues in LLaVA's JSON format.

A file is an array of `{"image": path, "conversations": [{"from": .., "value": ..}, ..]}`.
The key `images` may stand for `image`.

LLaVA-OneVision publishes three subsets in this way, each with its images in `.tar.gz` files next to the JSON.
Those tars can only be read from start to end, so such a subset is one shard, in the order of its tars. If the
images are unpacked, the subset is split into shards in the order of the JSON.
"""

from __future__ import annotations

import tarfile
from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from itertools import islice
from pathlib import PurePosixPath
from typing import cast

from nextscale.infra.errors import UserError, one_line
from nextscale.infra.files import storage
from nextscale.infra.files.storage import FileInfo
from nextscale.jobs.ingest.sources import DialogueRecord, Turn
from nextscale.jobs.ingest.sources.layouts.tars import is_tar, iter_headers, open_tar
from nextscale.jobs.ingest.sources.listings.listing import Listing
from nextscale.jobs.ingest.sources.mapped.drafts import draft_dialogue
from nextscale.jobs.ingest.sources.published.image_folders import SAMPLE_ENTRIES, find_folders
from nextscale.jobs.ingest.sources.readers.edit_files import (
    Entry,
    by_path,
    cut,
    folder_of_shard,
    json_entries,
    read_files,
    relative,
    with_pictures,
)
from nextscale.jobs.ingest.sources.settings import DialogueColumns
from nextscale.jobs.ingest.sources.shards import Shard
from nextscale.jobs.ingest.sources.table_reader import TableRow
from nextscale.jobs.ingest.sources.tabular.columns import format_columns

_SHARD_RECORDS = 1000

COLUMNS = DialogueColumns(turns="conversations", images=("image", "images"), subset="data_source")
"""The roles of the keys in LLaVA's records, and of the columns in LLaVA-OneVision's Parquet files."""


@dataclass(frozen=True)
class DialogueEntry(Entry):
    """An element of a JSON file that has the form of a dialogue, before its images are read."""

    turns: tuple[Turn, ...] = ()


def list_shards(uri: str, files: Sequence[FileInfo]) -> Listing:
    """Find the JSON files with dialogues below a source, and split them into shards.

    Raises:
        UserError: the images of a file are found in several folders, and it is unclear which one is meant.
    """
    known, listing = by_path(uri, files), Listing()
    samples, long = {}, set[str]()
    for path in (path for path in known if path.lower().endswith(".json")):
        first = list(islice(_entries(uri, known[path], ".", 0), SAMPLE_ENTRIES))
        if len(first) == SAMPLE_ENTRIES:
            long.add(path)
        if any(isinstance(entry, DialogueEntry) for entry in first):
            samples[path] = [name for entry in first for name in entry.pictures]
        else:
            listing.ignored[known[path].uri] = (
                f"not a JSON array with dialogues in its first {SAMPLE_ENTRIES} records"
            )
    for path, folders in find_folders(samples, known).items():
        index, own = known[path], PurePosixPath(path).parent
        near = [folder for folder in folders if PurePosixPath(folder).is_relative_to(own)]
        tars = [known[one] for one in known if is_tar(one) and PurePosixPath(one).parent == own]
        if tars and not near:
            listing.append(Shard("", (index, *tars)))
            listing.notes.append(f"{path}: images in {len(tars)} tars, read as one shard; unpacked is faster")
        elif len(near or folders) > 1:
            problem = f"its images are in several folders: {format_columns(near or folders)}"
            raise UserError(problem, index.uri, "Move it next to the right one")
        elif samples[path] and not folders:
            listing.ignored[index.uri] = (
                "dialogues whose images are neither unpacked nor in tars next to them"
                + (f", judging by the first {SAMPLE_ENTRIES}" if path in long else "")
            )
        else:
            folder = (near or folders or [str(own)])[0]
            listing.extend(cut([((index,), _entries(uri, index, folder, 0))], known, _SHARD_RECORDS))
            listing.notes.append(f"{path}: dialogues, with images in {folder}")
            if samples[path]:
                listing.ignored |= {tar.uri: "its images are read unpacked" for tar in tars}
    return listing


def read(uri: str, shard: Shard, max_bytes: int, wanted: frozenset[str] | None) -> Iterator[DialogueRecord]:
    """Yield the dialogues of a shard. A damaged JSON file ends with one `not_json` record."""
    index, *others = shard.files
    if not shard.records:
        entries = (one for one in _entries(uri, index, ".", 0) if wanted is None or one.place in wanted)
        yield from _from_tars(entries, others, max_bytes)
        return
    folder = folder_of_shard(uri, shard, _entries(uri, index, ".", shard.start))
    files = by_path(uri, others)
    for entry in islice(_entries(uri, index, folder, shard.start), shard.records):
        if wanted is None or entry.place in wanted:
            yield _record(entry, *read_files(entry, uri, files, max_bytes))


def _entries(uri: str, index: FileInfo, folder: str, start: int) -> Iterator[Entry]:
    subset = relative(uri, index).stem.removesuffix("_processed")
    return json_entries(index, start, partial(_entry, folder=folder, subset=subset))


def _entry(row: TableRow, folder: str, subset: str) -> Entry:
    draft = draft_dialogue(row, COLUMNS, null_is_text=True)
    record = cast(DialogueRecord, draft.record)
    entry = DialogueEntry(row.start, row.place, subset=record.subset or subset, turns=record.turns)
    if record.reason == "no_dialogue" and not (row.cells.get("video") and row.cells.get("conversations")):
        return Entry(row.start, row.place, subset=entry.subset, reason=record.reason, detail=record.detail)
    if record.reason:
        return replace(entry, reason=record.reason, detail=record.detail)
    return with_pictures(entry, folder, draft.media, None)


def _record(entry: Entry, images: Sequence[bytes], reason: str | None, detail: str | None) -> DialogueRecord:
    turns = entry.turns if isinstance(entry, DialogueEntry) and reason is None else ()
    return DialogueRecord(entry.place, tuple(images), turns, entry.subset, reason, detail, cells=entry.cells)


def _from_tars(
    entries: Iterable[Entry], tars: Sequence[FileInfo], max_bytes: int
) -> Iterator[DialogueRecord]:
    """Yield dialogue records whose images are streamed from tars.

    Dialogues that need no image come first, followed by the others in the order of the tars. Dialogues whose
    image is in no tar come last, with the reason `no_file`.
    """
    waiting: dict[str, list[Entry]] = defaultdict(list)
    for entry in entries:
        if entry.reason or not entry.pictures:
            yield _record(entry, (), entry.reason, entry.detail)
        elif len(entry.pictures) > 1:
            yield _record(entry, (), "no_file", "dialogues with several images need them unpacked")
        else:
            waiting[entry.pictures[0]].append(entry)
    damage = ""
    for tar in tars:
        try:
            for name, size, data in _members(tar, waiting, max_bytes):
                too_large = ("too_many_bytes", f"{size} bytes, the limit is {max_bytes}")
                for entry in waiting.pop(name):
                    yield (
                        _record(entry, (), *too_large) if data is None else _record(entry, [data], None, None)
                    )
        except tarfile.TarError as error:
            damage = f", and {tar.uri} is damaged: {one_line(error)}"
    for name, missing in waiting.items():
        yield from (_record(entry, (), "no_file", f"{name} is not in any tar{damage}") for entry in missing)


def _members(
    tar: FileInfo, waiting: Mapping[str, object], max_bytes: int
) -> Iterator[tuple[str, int, bytes | None]]:
    """Yield the path, size and bytes of each tar member that matches a path in `waiting`.

    A member's name may have extra leading folders. The bytes are None if the member exceeds `max_bytes`.
    """
    if not waiting:
        return
    with storage.open_input(tar.uri) as stream, open_tar(stream, "r|") as archive:
        for header in filter(tarfile.TarInfo.isreg, iter_headers(archive)):
            parts = header.name.split("/")
            ends = ("/".join(parts[first:]) for first in range(len(parts)))
            if name := next((end for end in ends if end in waiting), None):
                content = archive.extractfile(header) if header.size <= max_bytes else None
                yield name, header.size, content.read() if content else None
                if not waiting:
                    return
