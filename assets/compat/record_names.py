"""Translate between the legacy and the current names of records.

Release 0.1.0 named a record by its location, such as `/data/cats#tom.jpg`; today it is `tom.jpg`. The
functions take the family's source in the legacy recipe, or None if there is no such source or recipe.
"""

from __future__ import annotations

from collections.abc import Iterable

from nextscale.jobs.ingest.sources.places import roots
from nextscale.jobs.ingest.sources.settings import Source


def upgrade_record_name(source: Source | None, name: str) -> str:
    """Convert a record's name from release 0.1.0, such as `/data/cats#tom.jpg`, to today's `tom.jpg`.

    Any other name is returned unchanged.
    """
    for root in roots(source) if source else ():
        if name.startswith((f"{root.folder}#", f"{root.folder}/")):
            return root.name(f"{root.folder}/{name[len(root.folder) + 1 :]}")
    return name


def list_legacy_names(source: Source | None, names: Iterable[str]) -> list[str]:
    """Return every name that release 0.1.0 may have given to the records with these current names.

    For example, `tom.jpg` gives `/data/cats#tom.jpg` and `/data/cats/tom.jpg`.
    """
    if source is None:
        return []
    return [
        f"{root.folder}{mark}{root.place(name).removeprefix(f'{root.folder}/')}"
        for name in names
        for root in roots(source)
        if root.has(name)
        for mark in "#/"  # Release 0.1.0 used `#` in a folder of images, and `/` elsewhere.
    ]
