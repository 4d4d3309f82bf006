"""Recognise what a set of files contains and which source reads it, from names and a few sampled files."""

from __future__ import annotations

import math
import posixpath
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from typing import Any

from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.files.storage import FileInfo
from nextscale.jobs.ingest.sources.names import split
from nextscale.jobs.ingest.sources.survey.contents import (
    DAMAGED,
    IMAGES,
    LONE_TEXTS,
    PATHS,
    UNKNOWN,
    Contents,
    contents_of,
)
from nextscale.jobs.ingest.sources.survey.file_types import MEDIA, TABLES, FileType, file_type, format_count
from nextscale.jobs.ingest.sources.survey.pair_folders import find_pairs

_OPENED = 8
"""The number of evenly spaced files of each type that are opened to recognise their content.

Every other file is assumed to be like the last opened file before it.
"""

MAX_SUBFOLDERS = 50
"""The largest number of subfolders that are examined one by one. More are taken for classes or shards."""

_MAX_TABLES = 5000
"""The number of tables of one type above which even `inspect` opens only that many."""

FEW = 3
"""The largest number of images, or of text files, that is too small to be taken for a dataset.

So few files are assumed to be README illustrations or notes.
"""


@dataclass(frozen=True)
class Find:
    """A set of recognised files that have the same file type and the same kind of content."""

    type: FileType
    contents: Contents
    files: Sequence[FileInfo]
    folder: str
    """The `uri` of a source that reads these files.

    It is a subfolder if the reader would fail on other files of the same type.
    """
    weight: int
    """The total size in bytes of these files and the files that they refer to. Larger data is proposed first.
    """

    def __str__(self) -> str:
        is_plain = not self.contents.holds or self.contents.holds == f"{self.type}s"
        return format_count(len(self.files), self.type) + ("" if is_plain else f" with {self.contents.holds}")

    @property
    def readings(self) -> list[Find]:
        """The plausible ways to read these files, of which this find is the first."""
        return [self, *(replace(self, contents=other) for other in self.contents.others)]

    def reading_for(self, family: str) -> Find:
        """Return the first reading of these files that serves a family, or else this find itself."""
        return next((one for one in self.readings if one.serves(family)), self)

    def serves(self, family: str) -> bool:
        """Return whether a family can use these files. A folder of images serves `t2i` and `subject`."""
        return family == self.contents.family or (family == "subject" and self.contents == IMAGES)

    @property
    def settings(self) -> dict[str, Any]:
        """The settings of a source that reads these files, as they would appear in a recipe."""
        return {"kind": self.contents.kind, "uri": self.folder, **dict(self.contents.columns)}


def recognise(root: str, files: Iterable[FileInfo], *, every_table: bool = False) -> list[Find]:
    """Group the files below a folder by type and content, and return these finds, most important first.

    Files that are not data are left out. With `every_table`, each table is opened, not only a sample.
    """
    by_type = _by_type(files)
    finds = [find for type_, same in by_type.items() for find in _finds(root, type_, same, every_table)]
    if any(find.type in MEDIA or find.type is FileType.ZIP for find in finds):
        # A `folder` source reads path lists together with the images.
        listed = [other for find in finds if find.contents == PATHS for other in find.contents.others]
        finds = [_with_layouts(root, find, listed) for find in finds if find.contents != PATHS]
    if index := next((find for find in finds if find.contents.names_files), None):
        packed = FileType.ZIP if index.contents.kind == "table" else FileType.TAR
        named = [find for find in finds if find.type in (*MEDIA, packed)]
        whole = replace(index, folder=root, weight=index.weight + sum(find.weight for find in named))
        finds = [whole, *(find for find in finds if find is not index and find not in named)]
    finds.sort(key=lambda find: -find.weight)
    # Images and videos are ranked by their number, because a few videos outweigh many photos in bytes.
    media = iter(sorted((find for find in finds if find.type in MEDIA), key=lambda find: -len(find.files)))
    finds = [next(media) if find.type in MEDIA else find for find in finds]
    return sorted(finds, key=lambda find: find.type is FileType.IMAGE and len(find.files) <= FEW)


def describe_reached_limits(root: str, files: Sequence[FileInfo], has_tables: bool) -> Iterator[str]:
    """Yield a note for each limit on the recognition of datasets that a folder exceeds."""
    paths = (file.uri[len(root) + 1 :].partition("/") for file in files)
    if (count := len({name for name, slash, _ in paths if slash})) > MAX_SUBFOLDERS:
        yield (
            f"its {count:,} subfolders are read as one dataset; datasets of other families are only "
            f"recognised among up to {MAX_SUBFOLDERS} subfolders"
        )
    if has_tables and sum(file_type(file.uri) in TABLES for file in files) > _MAX_TABLES:
        yield f"only {_MAX_TABLES:,} tables are opened for recognition, so other data may be read too"


def _with_layouts(root: str, find: Find, listed: Sequence[Contents]) -> Find:
    """Add the other readings of a folder's images or videos: as paired folders, or by the lists' `listed`."""
    if find.type not in MEDIA:
        return find
    others = tuple(one for one in listed if (one.family == "video") == (find.type is FileType.VIDEO))
    paths = [file.uri.removeprefix(f"{root}/") for file in find.files]
    if find.type is FileType.IMAGE and (pair := find_pairs(paths)):
        folders = (("inputs", pair.inputs if pair.inputs[1:] else pair.inputs[0]), ("outputs", pair.outputs))
        edits = Contents(pair.describe(), "edit", "pairs", folders, is_certain=False)
        if pair.is_clear:
            return replace(find, contents=replace(edits, others=(find.contents, *others)))
        others += (edits,)
    return replace(find, contents=replace(find.contents, others=others))


def _by_type(files: Iterable[FileInfo]) -> dict[FileType, list[FileInfo]]:
    """Group files by type, leaving out documentation and files that accompany another of the same name.

    Accompanying files are captions, the thumbnail of a video, the film of a Live Photo, yt-dlp's
    `.info.json`, and the table that img2dataset or video2dataset writes for a tar or a folder.
    """
    typed = [(file, file_type(file.uri), *split(file.uri)) for file in files]

    def names(wanted: FileType) -> set[str]:
        return {name for _, type_, name, ending in typed if type_ is wanted and ending != "mov"}

    images, videos, tars = names(FileType.IMAGE), names(FileType.VIDEO), names(FileType.TAR)
    media = images | videos | {name for _, _, name, ending in typed if ending == "mov"}
    taken = {
        FileType.IMAGE: videos,
        FileType.PARQUET: tars | {posixpath.dirname(name) for name in images | videos},
    }
    taken |= dict.fromkeys([FileType.TEXT, FileType.JSON, FileType.OTHER], media | tars)
    by_type: dict[FileType, list[FileInfo]] = defaultdict(list)
    for file, type_, name, ending in typed:
        accompanies = name in (images if ending == "mov" else taken.get(type_, ()))
        accompanies |= bool(videos) and ending == "json" and name.endswith(".info")
        if not accompanies and type_ is not FileType.DOCUMENT:
            by_type[type_].append(file)
    return by_type


def _finds(root: str, type_: FileType, files: list[FileInfo], every_table: bool) -> Iterator[Find]:
    """Group files of one type by the kind of data that they hold, and yield each group as a `Find`.

    Unless `every_table` applies, only a sample of the files is opened.
    """
    step = math.ceil(len(files) / (_MAX_TABLES if every_table and type_ in TABLES else _OPENED))
    found = storage._concurrently(_contents, files[::step], root)
    groups: dict[Contents, list[FileInfo]] = defaultdict(list)
    for start, contents in zip(range(0, len(files), step), found, strict=True):
        groups[contents] += files[start : start + step]
    if groups.pop(UNKNOWN, None) and not groups and type_ is FileType.TEXT and len(files) > FEW:
        groups[LONE_TEXTS] = files
    # Damaged files join the largest group: they say nothing about the format, and that group's reader will
    # reject them.
    if DAMAGED in groups and len(groups) > 1:
        damaged = groups.pop(DAMAGED)
        max(groups.values(), key=len).extend(damaged)
    for contents, same in groups.items():
        is_alone = len(groups) == 1 or type_ in MEDIA or contents.kind == "folder"
        folder = root if is_alone else _common_folder(root, same)
        yield Find(type_, contents, same, folder, sum(file.bytes for file in same))


def _contents(file: FileInfo) -> Contents:
    """Inspect the start of a file, and return a description of its data and of the source that reads it.

    If that raises a `UserError`, the problem is returned as the description, so that it cannot end a run.
    """
    try:
        return contents_of(file)
    except UserError as error:
        return Contents(f"a problem ({error.what})", fix=error.fix)


def _common_folder(root: str, files: Sequence[FileInfo]) -> str:
    below = posixpath.commonpath([posixpath.dirname(file.uri.removeprefix(f"{root}/")) for file in files])
    return f"{root}/{below}" if below else root
