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
from typing import IO, cast

from nextscale.infra.errors import UserError, one_line
from nextscale.infra.files import storage
from nextscale.infra.files.storage import FileInfo
from nextscale.jobs.ingest.sources import DialogueRecord, Turn
from nextscale.jobs.ingest.sources.drafts import Draft, Medium
from nextscale.jobs.ingest.sources.layouts.tars import is_tar, iter_headers, open_tar
from nextscale.jobs.ingest.sources.listings.listing import Listing
from nextscale.jobs.ingest.sources.mapped.drafts import draft_dialogue
from nextscale.jobs.ingest.sources.media import refuse_size
from nextscale.jobs.ingest.sources.published.image_folders import SAMPLE_ENTRIES, find_folders
from nextscale.jobs.ingest.sources.readers.edit_files import (
    Entry,
    add_images,
    by_path,
    cut,
    folder_of_shard,
    json_entries,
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


def read_drafts(uri: str, shard: Shard, max_bytes: int) -> Iterator[Draft]:
    """Yield the drafts of a shard's dialogues. A damaged JSON file ends with one `not_json` record."""
    index, *others = shard.files
    if not shard.records:
        yield from _from_tars(_entries(uri, index, ".", 0), others, max_bytes)
        return
    folder = folder_of_shard(uri, shard, _entries(uri, index, ".", shard.start))
    files = by_path(uri, others)
    for entry in islice(_entries(uri, index, folder, shard.start), shard.records):
        yield add_images(_record(entry), entry, uri, files)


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


def _record(entry: Entry) -> DialogueRecord:
    turns = entry.turns if isinstance(entry, DialogueEntry) else ()
    return DialogueRecord(entry.place, (), turns, entry.subset, cells=entry.cells)


def _from_tars(entries: Iterable[Entry], tars: Sequence[FileInfo], max_bytes: int) -> Iterator[Draft]:
    """Yield the drafts of dialogues whose images are streamed from tars.

    Dialogues that need no image come first, followed by the others in the order of the tars. Dialogues whose
    image is in no tar come last, with the reason `no_file`.
    """
    waiting: dict[str, list[Draft]] = defaultdict(list)
    for entry in entries:
        draft = Draft(_record(entry))
        if entry.reason or not entry.pictures:
            yield draft.reject(entry.reason, entry.detail) if entry.reason else draft
        elif len(entry.pictures) > 1:
            yield draft.reject("no_file", "dialogues with several images need them unpacked")
        else:
            waiting[entry.pictures[0]].append(draft)
    damage = ""
    for tar in tars:
        try:
            for name, image in _members(tar, waiting, max_bytes):
                yield from (draft.with_media([image]) for draft in waiting.pop(name))
        except tarfile.TarError as error:
            damage = f", and {tar.uri} is damaged: {one_line(error)}"
    for name, missing in waiting.items():
        yield from (draft.reject("no_file", f"{name} is not in any tar{damage}") for draft in missing)


def _members(tar: FileInfo, waiting: Mapping[str, object], max_bytes: int) -> Iterator[tuple[str, Medium]]:
    """Yield the path and the bytes of each tar member that matches a path in `waiting`.

    A member's name may have extra leading folders.
    """
    if not waiting:
        return
    with storage.open_input(tar.uri) as stream, open_tar(stream, "r|") as archive:
        for header in filter(tarfile.TarInfo.isreg, iter_headers(archive)):
            parts = header.name.split("/")
            ends = ("/".join(parts[first:]) for first in range(len(parts)))
            if name := next((end for end in ends if end in waiting), None):
                content = cast(IO[bytes], archive.extractfile(header))
                yield name, refuse_size(header.size, max_bytes) or content.read()
                if not waiting:
                    return
