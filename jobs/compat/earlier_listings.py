"""List a source as earlier releases did, so that discovery can recognise a folder that has not changed.

Those releases misread some folders, and the corrected readers give such folders other listings. A new listing
would make every output stale, including the trainings. Releases up to 0.5.0 missed captions and splits in
some lists (see `sources.list_limits`). Release 0.3.0 also differs as follows:

- It ignored parallel lists, yt-dlp's `.info.json` files, and the times in a table of spans.
- It read one input per edit, and took an edit's instruction only from a `.txt` file.
- It ignored LLaVA's key `images`, and accepted fewer formats of turns.
"""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence
from dataclasses import replace
from pathlib import PurePosixPath
from types import SimpleNamespace
from typing import Any, cast

from nextscale.infra.files.storage import FileInfo
from nextscale.jobs.ingest.sources import is_text
from nextscale.jobs.ingest.sources.layouts.groups import groups_of
from nextscale.jobs.ingest.sources.layouts.parallel_lists import find_parallel_lists
from nextscale.jobs.ingest.sources.listings.listing import Listing
from nextscale.jobs.ingest.sources.names import PICTURES, VIDEOS, split
from nextscale.jobs.ingest.sources.published import llava_json
from nextscale.jobs.ingest.sources.read import Reader
from nextscale.jobs.ingest.sources.readers import folder, videos
from nextscale.jobs.ingest.sources.readers.edit_files import Entry, by_path, with_pictures
from nextscale.jobs.ingest.sources.settings import (
    FolderSource,
    LlavaOneVisionSource,
    PairsSource,
    VideoFolderSource,
)
from nextscale.jobs.ingest.sources.shards import Shard
from nextscale.jobs.ingest.sources.survey.file_types import FileType, file_type
from nextscale.jobs.ingest.sources.survey.setting import Setting
from nextscale.jobs.ingest.sources.tabular.tables import parquet_files
from nextscale.jobs.ingest.sources.text_files.json_array import Element

CORRECTED_SOURCES = (FolderSource, PairsSource, LlavaOneVisionSource)
"""The classes of the sources that an earlier release may have listed differently."""

_SPEAKERS = ("human", "gpt", "user", "assistant")


CURRENT_READERS = b"all lists\n"
"""The content of a source's `.corrected` marker. Releases 0.4.0 and 0.5.0 left the marker empty."""
CURRENT_PAGE_READERS = b"ends of paths\n"
"""The content of that marker for a source with pages. Release 0.7.0 found no image by the end of its path."""


def find_earlier_setting(marker: bytes | None, has_pages: bool = False) -> type[Setting] | None:
    """Return the class that lists a source as its stored listing was made, or None if that is current."""
    if has_pages and marker == CURRENT_READERS:
        return Setting
    return EarlierSetting if marker is None else None if marker else LimitedSetting


class LimitedSetting(Setting):
    """A source whose lists are searched as releases 0.4.0 and 0.5.0 did."""

    has_earlier_limits = True


class EarlierSetting(LimitedSetting):
    """A source whose reader lists the files as release 0.3.0 did. That reader cannot read records."""

    @property
    def reader(self) -> Reader:
        """The part of a reader's interface that `scan` uses."""
        if not isinstance(self.source, CORRECTED_SOURCES):
            return super().reader
        return cast(Reader, SimpleNamespace(WANTED=super().reader.WANTED, list_shards=_list_shards))


def _list_shards(
    source: FolderSource | PairsSource | LlavaOneVisionSource, files: Sequence[FileInfo]
) -> list[Shard]:
    if isinstance(source, PairsSource):
        return _list_pairs(source, files)
    if isinstance(source, LlavaOneVisionSource):
        listing = llava_json.list_shards(source.uri, files, _parse_dialogue)
        shards = [*(Shard("", (file,)) for file in parquet_files(files)), *listing]
        listing[:] = [replace(shard, name=f"{number:06d}") for number, shard in enumerate(shards)]
        return listing
    if not isinstance(source, VideoFolderSource):
        return folder.list_shards(source, _without_unread_files(files, PICTURES))
    # Spans are only read for a `VideoFolderSource`.
    found = folder.list_shards(
        FolderSource(**dict(source)), _without_unread_files(files, VIDEOS), VIDEOS, videos.FULL
    )
    found[:] = [replace(shard, records=0) for shard in found]
    return found


def _without_unread_files(files: Sequence[FileInfo], kind: frozenset[str]) -> list[FileInfo]:
    """Return a folder's files without its parallel lists of paths and without yt-dlp's sidecars."""
    unread = set(find_parallel_lists(files, kind))
    for group in groups_of(files, kind) if unread or kind == VIDEOS else ():
        if group.media:
            unread.difference_update(group.captions)  # `image.txt` can be the caption of `image.png`.
            unread.update(one for one in group.others if split(one.uri)[0] != split(group.media[0].uri)[0])
    return [file for file in files if file not in unread]


def _list_pairs(source: PairsSource, files: Sequence[FileInfo]) -> Listing:
    by_name = defaultdict[str, list[FileInfo]](list)
    with_image = set()
    for path, file in sorted(by_path(source.uri, files).items()):
        own = next((one for one in (source.outputs, source.inputs) if path.startswith(f"{one}/")), None)
        is_image = file_type(path) is FileType.IMAGE
        if own and (is_image or path.lower().endswith(".txt")):
            name = str(PurePosixPath(path.removeprefix(f"{own}/")).with_suffix(""))
            by_name[name].append(file)
            with_image.update([name] if is_image else [])
    groups, listing = [by_name[name] for name in sorted(with_image)], Listing()
    for start in range(0, len(groups), source.shard_records):
        part = groups[start : start + source.shard_records]
        listing.append(Shard(f"{len(listing):06d}", tuple(file for own in part for file in own), len(part)))
    return listing


def _parse_dialogue(element: Element, place: str, folder: str, subset: str) -> Entry:
    """Parse as much of a LLaVA record as a listing needs: whether it is a dialogue, and its images."""
    record = element.value if isinstance(element.value, dict) else {}
    turns, images = record.get("conversations"), record.get("image") or []
    if not (turns and isinstance(turns, list) and all(map(_is_turn, turns))):
        return Entry(element.offset, place, subset=subset)
    entry = llava_json.DialogueEntry(element.offset, place, subset=subset)
    if record.get("video"):
        return entry
    return with_pictures(entry, folder, images if isinstance(images, list) else [images], None)


def _is_turn(turn: Any) -> bool:
    return isinstance(turn, dict) and turn.get("from") in _SPEAKERS and is_text(turn.get("value"))
