"""Corrections of the readers of sources, which concern the first stage of every family."""

from __future__ import annotations

from typing import Any

from nextscale.jobs.sources.places import roots
from nextscale.jobs.sources.settings import Source

_CORRECTED = (
    "storage errors are not mistaken for corrupt data, and more file, table and caption formats are read "
    "completely"
)


def reading_version(source: Source, generated: str, read: str) -> dict[str, Any]:
    """`version` and `corrections` of a first stage, for a source that is generated or one that is read."""
    if next(roots(source), None) is None:
        return {"version": generated}
    return {"version": read, "corrections": {read: _CORRECTED}}
