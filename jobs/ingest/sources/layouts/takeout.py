"""Match the JSON files of Google Takeout, such as `a.jpg.supplemental-metadata.json`, to their photos.

The `title` inside such a file does not identify the photo, because `a.jpg` and `a(1).jpg` share a title.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Iterable, Iterator

from nextscale.infra.files.storage import FileInfo

DESCRIPTION = "description"
"""The key of the text that the photo's owner has written."""
TAKEN = "photoTakenTime"
"""A key that tells Takeout's files from other JSON files."""

_SUFFIX = ".supplemental-metadata"
_NAME_LENGTH = 46
"""The number of characters to which Takeout cuts a name, before it appends a number and `.json`."""
_PHOTO = re.compile(r"(.*?)(?:-edited)?(\(\d+\))?(\.\w+)", re.DOTALL)


def find_takeout_files(
    others: Iterable[FileInfo], media: Iterable[FileInfo]
) -> dict[FileInfo, list[FileInfo]]:
    """Return the photos or videos that each JSON file among `others` is named after in Takeout's way."""
    known = {file.uri: file for file in others if file.uri.endswith(".json")}
    found = defaultdict[FileInfo, list[FileInfo]](list)
    for photo in media if known else ():
        folder, _, name = photo.uri.rpartition("/")
        candidates = (known.get(f"{folder}/{one}.json") for one in _iter_json_names(name))
        if file := next(filter(None, candidates), None):
            found[file].append(photo)
    return dict(found)


def _iter_json_names(photo: str) -> Iterator[str]:
    """Yield the names, without `.json`, that a photo's file of metadata may have, the most exact first."""
    names = [(photo + _SUFFIX, "")]
    if match := _PHOTO.fullmatch(photo):
        stem, number, ending = match.groups("")
        names += [(name, number) for name in (stem + ending + _SUFFIX, stem + _SUFFIX, stem + ending)]
    for name, number in names:
        yield name + number
        yield name[:_NAME_LENGTH] + number
