"""Convert between the absolute locations of a source's records and their names relative to the source.

`cats/tom.jpg` names a record that is a file. `shard-0.tar#tom.jpg` and `list.parquet#000000012` name records
inside a file. In a mix, the name of the part comes first: `mine/cats/tom.jpg`. So a source that is moved,
copied or mounted elsewhere has the same records, and all outputs made from them stay valid. Reader modules
only use locations, which the code calls `place`.
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterator
from dataclasses import dataclass, replace

from nextscale.infra.files import storage
from nextscale.jobs.ingest.sources.settings import Listed, Mix, Source

CLIP_TIMES = r"#t=(?P<start>\d+\.\d{3})-(?P<end>\d+\.\d{3})"
"""The pattern of the time range that follows the video's name in the name of a clip."""

PIECE = rf"(?:{CLIP_TIMES}|#piece=\d+)"
"""The pattern of the suffix that names a piece of a record: a clip of a video, or a part of a long page."""


@dataclass(frozen=True)
class Root:
    """The folder of a source, or of a part of a mix, which converts between locations and record names.

    `folder` has no trailing slash.
    """

    folder: str
    part: str = ""

    def name(self, place: str) -> str:
        """Convert a location below the folder to a record name. Other locations are returned unchanged."""
        if place == self.folder:
            return self.part or "."
        below = place.removeprefix(f"{self.folder}/")
        return place if below == place else f"{self._prefix}{below}"

    def has(self, name: str) -> bool:
        """Return whether a record name belongs to this source or part."""
        return name.startswith(self._prefix)

    def place(self, name: str) -> str:
        """Convert a record name to its absolute location. This is the inverse of `name`."""
        return f"{self.folder}/{name.removeprefix(self._prefix)}"

    def names_in(self, text: str) -> str:
        """Return a text in which all locations below the folder are replaced by record names."""
        return text.replace(f"{self.folder}/", self._prefix) if self.folder else text

    @property
    def _prefix(self) -> str:
        return f"{self.part}/" if self.part else ""


def roots(source: Source) -> Iterator[Root]:
    """Yield the root folder of a source, or of each part of a mix. Generated sources have no folder."""
    parts = source.parts.items() if isinstance(source, Mix) else [("", source)]
    for part, one in parts:
        if isinstance(one, Listed):
            yield Root(storage.absolute(one.uri).rstrip("/"), part)


def root_of_part(source: Source, part: str) -> Root | None:
    """Return the root folder of one part of a source, or None if that part has no files."""
    return next((root for root in roots(source) if root.part == part), None)


def place_of(source: Source, name: str) -> str:
    """Return the absolute location of a named record, which, unlike the name, is unique across sources."""
    root = next((root for root in roots(source) if root.has(name)), None)
    return root.place(name) if root else name


def names_of(source: Source, place: str) -> list[str]:
    """Return the names of the record at a location: one for each part of a mix that contains the location.

    A location outside the source, such as that of a generated record, is returned as its own name.
    """
    found = []
    for root in roots(source):
        real = replace(root, folder=_real(root.folder))
        if place.startswith(f"{root.folder}/"):
            found.append(root.name(place))
        elif _real(place).startswith(f"{real.folder}/"):
            found.append(real.name(_real(place)))
    return found or [place]


def video_of(record: str) -> str:
    """Return the name or location of the whole record that a clip or another piece belongs to."""
    return re.sub(rf"{PIECE}\Z", "", record)


def _real(place: str) -> str:
    """Resolve the symbolic links in a location's folders, but not in its last component."""
    if storage.is_remote(place):
        return place
    folder, name = os.path.split(place)
    return os.path.join(os.path.realpath(folder), name)
