"""Corrections of the readers of sources, which concern the first stage of every family."""

from __future__ import annotations

from typing import Any

from nextscale.jobs.sources.places import roots
from nextscale.jobs.sources.settings import Source

_CORRECTED = (
    "storage errors are not mistaken for corrupt data, and more file, table and caption formats are read "
    "completely"
)
_OF_IMAGES = (
    "the metadata in tars and Parquet files is read, a plain background is no border, colour variants are no "
    "duplicates, and 16-bit images are scaled to the bits that they use"
)


def reading_version(source: Source, generated: str, read: str, images: str | None = None) -> dict[str, Any]:
    """`version` and `corrections` of a first stage, for a source that is generated or one that is read.

    `images` is the later version of a stage that measures images.
    """
    if next(roots(source), None) is None:
        return {"version": generated}
    return {
        "version": images or read,
        "corrections": {read: _CORRECTED} | ({images: _OF_IMAGES} if images else {}),
    }
