"""Read the image edits of ShareGPT-4o-Image from `text_and_image_to_image.json`.

The file is an array of `{"input_prompt": .., "input_image": ["image/v2v_0.png"], "output_image": ..}`. The
images lie next to it, unpacked or in tars. The tars (`text_and_image_to_image_part_0.tar`) have members such
as `image/v2v_0.png`. They are read in place, so listing the source scans their headers. On an object store,
unpack them first.
"""

from __future__ import annotations

import tarfile
from collections.abc import Iterator, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from pathlib import PurePosixPath

from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.files.storage import FileInfo
from nextscale.jobs.ingest.sources.drafts import Draft
from nextscale.jobs.ingest.sources.files import codec_of
from nextscale.jobs.ingest.sources.layouts.tars import is_tar, iter_headers, open_tar
from nextscale.jobs.ingest.sources.listings.listing import Listing
from nextscale.jobs.ingest.sources.readers.edit_files import (
    Entry,
    below,
    by_path,
    cut,
    draft_entries,
    json_entries,
    leaves,
    member,
    relative,
    require_inside,
    with_pictures,
)
from nextscale.jobs.ingest.sources.settings import ShareGpt4oSource
from nextscale.jobs.ingest.sources.shards import Shard
from nextscale.jobs.ingest.sources.table_reader import TableRow

WANTED = "text_and_image_to_image.json"


def list_shards(source: ShareGpt4oSource, files: Sequence[FileInfo]) -> Listing:
    """Split every `text_and_image_to_image.json` below the source into shards.

    Raises:
        UserError: a tar is compressed, or a JSON file is a link that leads out of the source.
    """
    indexes = [require_inside(source.uri, file) for file in files if PurePosixPath(file.uri).name == WANTED]
    inside = [file for file in files if is_tar(file.uri) and not leaves(source.uri, file)]
    packed = [one for tar in inside for one in _members(tar)] if indexes else []
    known = by_path(source.uri, packed) | by_path(source.uri, files)
    shards = cut((((index,), _entries(source, index, 0)) for index in indexes), known, source.shard_records)
    others = (file.uri for file in files if PurePosixPath(file.uri).name == "text_to_image.json")
    return Listing(shards, ignored=dict.fromkeys(others, "prompts without an image to edit"))


def read_drafts(source: ShareGpt4oSource, shard: Shard, _max_bytes: int) -> Iterator[Draft]:
    """Yield the drafts of a shard. A damaged JSON file ends the shard with one `not_json` record."""
    entries = _entries(source, shard.files[0], shard.start)
    yield from draft_entries(source.uri, shard, entries)


def _entries(source: ShareGpt4oSource, json: FileInfo, start: int) -> Iterator[Entry]:
    path = relative(source.uri, json)
    make = partial(_entry, folder=str(path.parent), subset=str(path.with_suffix("")))
    return json_entries(json, start, make)


def _entry(row: TableRow, folder: str, subset: str) -> Entry:
    entry = Entry(row.start, row.place, subset=subset)
    record = row.cells
    if row.reason:
        return replace(entry, reason="bad_record", detail=f"{type(row.value).__name__} instead of an object")
    inputs, output = record.get("input_image"), record.get("output_image")
    if not isinstance(inputs, list) or not inputs:
        return replace(entry, reason="bad_record", detail="no list of images in input_image")
    return with_pictures(entry, folder, (*inputs, output), record.get("input_prompt"))


def _members(tar: FileInfo) -> Iterator[FileInfo]:
    """Yield the files in an uncompressed tar with their offsets, stopping silently at any damage."""
    with storage.open_input(tar.uri) as stream:
        if codec_of(stream):
            raise UserError("the tar is compressed, but images need random access", tar.uri, "Unpack it")
    try:
        with storage.open_input(tar.uri) as stream, open_tar(stream, "r:") as archive:
            for header in filter(tarfile.TarInfo.isreg, iter_headers(archive)):
                with suppress(ValueError):  # A member whose name leads out of the source is skipped.
                    yield member(tar, below(header.name), header.offset_data, header.size)
    except tarfile.TarError:
        return  # Each record whose image is missing then gets the reason `no_file`.
