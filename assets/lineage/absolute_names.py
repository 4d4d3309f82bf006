"""Translate between a record's name, such as `tom.jpg`, and its name in an adopted output's catalogue.

An adopted output names a record by its location, such as `/data/cats#tom.jpg`. The functions take the
family's source as it was for that output, or None if the family has no adopted outputs.
"""

from __future__ import annotations

from collections.abc import Iterable

from nextscale.jobs.ingest.sources.places import roots
from nextscale.jobs.ingest.sources.settings import Source


def make_name_relative(source: Source | None, name: str) -> str:
    """Convert a name such as `/data/cats#tom.jpg` to `tom.jpg`.

    Any other name is returned unchanged.
    """
    for root in roots(source) if source else ():
        if name.startswith((f"{root.folder}#", f"{root.folder}/")):
            return root.name(f"{root.folder}/{name[len(root.folder) + 1 :]}")
    return name


def list_absolute_names(source: Source | None, names: Iterable[str]) -> list[str]:
    """Return every name that an adopted output may have for the records with these names.

    For example, `tom.jpg` gives `/data/cats#tom.jpg` and `/data/cats/tom.jpg`.
    """
    if source is None:
        return []
    return [
        f"{root.folder}{mark}{root.place(name).removeprefix(f'{root.folder}/')}"
        for name in names
        for root in roots(source)
        if root.has(name)
        for mark in "#/"  # A folder of images has `#`, and other sources have `/`.
    ]
