"""Release 0.1.0 named a record by its location, such as `/data/cats#tom.jpg`; today it is `tom.jpg`."""

from __future__ import annotations

from nextscale.jobs.sources.places import roots
from nextscale.jobs.sources.settings import Source


def new_name(source: Source, name: str) -> str:
    """Today's name of a record, given the source as the release knew it; other names are left as they are."""
    for root in roots(source):
        if name.startswith((f"{root.folder}#", f"{root.folder}/")):
            return root.name(f"{root.folder}/{name[len(root.folder) + 1 :]}")
    return name


def old_names(source: Source, name: str) -> list[str]:
    """What the release may have called the record with a name: in a folder of images, or elsewhere."""
    return [
        f"{root.folder}{mark}{root.place(name).removeprefix(f'{root.folder}/')}"
        for root in roots(source)
        if root.has(name)
        for mark in "#/"
    ]
