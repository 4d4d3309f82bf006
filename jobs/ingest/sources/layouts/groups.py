"""Group the files of a folder that belong together because their paths differ only in the extension."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from itertools import groupby
from operator import itemgetter

from nextscale.infra.files.storage import FileInfo
from nextscale.jobs.ingest.sources.layouts.caption_files import caption_for, named_after
from nextscale.jobs.ingest.sources.layouts.zips import name_in_archive
from nextscale.jobs.ingest.sources.names import CAPTIONS, VIDEOS, of_kind, split


@dataclass(slots=True)
class Group:
    """A group of files with the same stem: the images or videos, their caption files, and all other files."""

    media: list[FileInfo]
    captions: list[FileInfo]
    others: list[FileInfo]
    endings: frozenset[str] = frozenset()
    """The file extensions of the group's images or videos."""

    def caption_of(self, file: FileInfo) -> FileInfo | None:
        """Return the caption file of one of the group's images or videos, or None if it has none."""
        captions = {one.uri: one for one in self.captions}
        return captions.get(caption_for(file.uri, captions, self.endings) or "") if captions else None

    def sidecar_of(self, file: FileInfo) -> FileInfo | None:
        """Return the `.json` sidecar of an image or video: `a.jpg.json`, or else `a.json`, or else None."""
        found = {named_after(one.uri): one for one in self.others if split(one.uri)[1] == "json"}
        return found.get(split(file.uri)[1]) or found.get("") if found else None

    @property
    def sidecars(self) -> list[FileInfo]:
        """The `.json` sidecar files of all the group's images or videos."""
        return list(dict.fromkeys(filter(None, map(self.sidecar_of, self.media))))


def groups_of(files: Iterable[FileInfo], kind: frozenset[str]) -> Iterator[Group]:
    """Group files by their stem, and yield the groups in path order. `kind` is `PICTURES` or `VIDEOS`."""
    named = [(*split(file.uri), file) for file in files]
    if kind == VIDEOS:  # yt-dlp writes the sidecar of `a.mp4` to `a.info.json`.
        videos = {stem for stem, ending, _ in named if ending in VIDEOS}
        infos = {f"{stem}.info": stem for stem in videos if f"{stem}.info" not in videos}
        named = [
            (infos.get(stem, stem) if ending == "json" else stem, ending, file)
            for stem, ending, file in named
        ]
    named.sort(key=lambda one: (one[0], one[2].uri))
    for _, same in groupby(named, itemgetter(0)):
        group = [(ending, file) for _, ending, file in same]
        media = of_kind(kind, group, itemgetter(0))
        endings = frozenset(ending for ending, _ in media)
        captions = [file for ending, file in group if ending in CAPTIONS]
        others = [file for ending, file in group if ending not in endings and ending not in CAPTIONS]
        if media and others:
            # `a.mov.txt` beside `a.mov` is not the caption of `a.jpg`. If several captions remain,
            # `caption_of` chooses.
            taken = {ending for ending, _ in group} - endings - {""}
            if all(named_after(file.uri) in taken for file in captions):
                captions, others = [], others + captions
        yield Group([file for _, file in media], captions, others, endings)


def folder_of(file: FileInfo) -> str:
    """Return the location of a file's folder. For a zip file's top-level member, that is the zip file."""
    name = name_in_archive(file)
    return file.uri[: -len(name) - 1] if name and "/" not in name else file.uri.rpartition("/")[0]
