"""The files of a folder that share a path up to the extension, and so belong together."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from itertools import groupby
from operator import itemgetter

from nextscale.infra.storage import FileInfo
from nextscale.jobs.sources.layouts.caption_files import caption_for, named_after
from nextscale.jobs.sources.layouts.zips import name_in_archive
from nextscale.jobs.sources.names import CAPTIONS, of_kind, split


@dataclass(slots=True)
class Group:
    """Files of one name: the images or videos, their caption files, and the rest."""

    media: list[FileInfo]
    captions: list[FileInfo]
    others: list[FileInfo]
    endings: frozenset[str] = frozenset()
    """The extensions of `media`."""

    def caption_of(self, file: FileInfo) -> FileInfo | None:
        """The caption file of one of `media`."""
        captions = {one.uri: one for one in self.captions}
        return captions.get(caption_for(file.uri, captions, self.endings) or "") if captions else None

    def sidecar_of(self, file: FileInfo) -> FileInfo | None:
        """The `.json` of one of `media`: `a.jpg.json`, or else `a.json`."""
        found = {named_after(one.uri): one for one in self.others if split(one.uri)[1] == "json"}
        return found.get(split(file.uri)[1]) or found.get("") if found else None

    @property
    def sidecars(self) -> list[FileInfo]:
        """Those of all `media`."""
        return list(dict.fromkeys(filter(None, map(self.sidecar_of, self.media))))


def groups_of(files: Iterable[FileInfo], kind: frozenset[str]) -> Iterator[Group]:
    """The groups in path order; `kind` is PICTURES or VIDEOS."""
    named = sorted(((*split(file.uri), file) for file in files), key=lambda one: (one[0], one[2].uri))
    for _, same in groupby(named, itemgetter(0)):
        group = [(ending, file) for _, ending, file in same]
        media = of_kind(kind, group, itemgetter(0))
        endings = frozenset(ending for ending, _ in media)
        captions = [file for ending, file in group if ending in CAPTIONS]
        others = [file for ending, file in group if ending not in endings and ending not in CAPTIONS]
        if media and others:
            # `a.mov.txt` beside `a.mov` is not for `a.jpg`. Among several, `caption_of` chooses.
            taken = {ending for ending, _ in group} - endings - {""}
            if all(named_after(file.uri) in taken for file in captions):
                captions, others = [], others + captions
        yield Group([file for _, file in media], captions, others, endings)


def folder_of(file: FileInfo) -> str:
    """The location of a file's folder, which may be a zip file."""
    name = name_in_archive(file)
    return file.uri[: -len(name) - 1] if name and "/" not in name else file.uri.rpartition("/")[0]
