"""Avoid opening a dataset's many annotation files, such as a detector's boxes, in the search for lists.

A *series* is a set of similar files that are numbered, or named after the images. If a sample of a long
series has nothing of use, the other files are not opened, and the listing says so. Otherwise all are read.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Callable, Hashable, Iterable, Sequence

from nextscale.infra.files.storage import FileInfo

SAMPLED_FILES = 100


def find_useless_series(
    files: Sequence[FileInfo],
    media: Iterable[FileInfo],
    series_of: Callable[[FileInfo], Hashable],
    is_useful: Callable[[FileInfo], bool],
) -> set[FileInfo]:
    """Return the files of each series that is longer than its sample, and whose sample has no useful file.

    Args:
        media: the source's images or videos.
        series_of: a function that returns equal keys for similar files.
        is_useful: a function that opens a file, and returns whether the file has what is searched for.
    """
    if len(files) <= SAMPLED_FILES:
        return set()
    names = set(map(base_name, media))
    series = defaultdict[Hashable, list[FileInfo]](list)
    for file in files:
        if (name := base_name(file)) in names or re.search(r"\d", name):
            series[series_of(file)].append(file)
    long = (one for one in series.values() if len(one) > SAMPLED_FILES)
    return {file for one in long if not any(map(is_useful, _sample_by_size(one))) for file in one}


def base_name(file: FileInfo) -> str:
    """Return a file's name up to its first dot."""
    return file.uri.rpartition("/")[2].partition(".")[0]


def _sample_by_size(files: Sequence[FileInfo]) -> list[FileInfo]:
    """Return files of all sizes. The sample starts with the largest, which is the likeliest to be a list."""
    ordered = sorted(files, key=lambda file: (-file.bytes, file.uri))
    return [ordered[number * len(ordered) // SAMPLED_FILES] for number in range(SAMPLED_FILES)]
