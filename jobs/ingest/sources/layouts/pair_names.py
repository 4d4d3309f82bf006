"""Read pairs that are told apart by their file names, such as `1_before.jpg` and `room/after.jpg`.

A *pattern* such as `*_before` or `*/after` is an image's path without its extension, in which `*` stands for
the name of the edit. The files are given the paths that they would have in a folder for each pattern.
"""

from __future__ import annotations

import posixpath
import re
from collections import Counter
from collections.abc import Iterable, Sequence

from nextscale.jobs.ingest.sources.names import CAPTIONS, split
from nextscale.jobs.ingest.sources.survey.file_types import FileType, file_type

_INSTRUCTION = re.compile(r"(?i)[-_ ./](prompt|instruction|caption|edit|text)\Z")
"""The pattern of the ending by which an instruction's file may differ from the name of its edit."""


def is_pattern(name: str) -> bool:
    """Return whether a value of `inputs` or `outputs` is a pattern of names, and not a folder."""
    return name.count("*") == 1


def sort_into_folders(paths: Iterable[str], patterns: Sequence[str]) -> dict[str, str]:
    """Return the new path of each image and instruction that belongs to an edit, keyed by its real path.

    Args:
        patterns: the pattern of the outputs, followed by those of the inputs.
    """
    # `*` alone matches every name, so the longest pattern is tried first.
    ordered, moved, texts = sorted(patterns, key=len, reverse=True), dict[str, str](), list[str]()
    names = set[str]()
    for path in sorted(paths):
        if file_type(path) is not FileType.IMAGE:
            texts += [path] if split(path)[1] in (*CAPTIONS, "json") else []
        elif found := _match(posixpath.splitext(path)[0], ordered):
            moved[path] = "/".join(found) + posixpath.splitext(path)[1]
            names.add(found[1])
    neighbours, taken = Counter((posixpath.dirname(path), split(path)[1]) for path in texts), set[str]()
    for path in texts:
        (stem, ending), folder = posixpath.splitext(path), posixpath.dirname(path)
        is_alone = neighbours[folder, split(path)[1]] == 1
        own = ((_match(stem, ordered) or ("", ""))[1], stem, _INSTRUCTION.sub("", stem), folder * is_alone)
        name = next((one for one in own if one in names), None)
        if name and (new := f"{patterns[0]}/{name}{ending}") not in taken:
            moved[path] = new
            taken.add(new)
    return moved


def _match(stem: str, patterns: Sequence[str]) -> tuple[str, str] | None:
    """Return the first pattern that matches a path without its extension, and the name in its `*`."""
    for pattern in patterns:
        start, _, end = pattern.partition("*")
        if stem.startswith(start) and stem.endswith(end) and len(stem) >= len(pattern):
            return pattern, stem[len(start) : len(stem) - len(end)]
    return None
