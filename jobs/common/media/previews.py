"""Recognise TIFF files whose first image is only a small preview, as in most cameras' RAW formats.

Pillow decodes the first image of such a file without an error. Curation checks this when it first measures
an image. `decode` does not, so that documents which were curated before stay readable.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Literal

from nextscale.jobs.common.media.images import DecodeError

_KIND, _WIDTH, _HEIGHT, _PHOTOMETRIC, _SUBDIRECTORIES = 254, 256, 257, 262, 330
_REDUCED = 1
"""The bit of the tag `_KIND` that marks a reduced copy of another image in the file."""
_SENSOR_DATA = (32803, 34892)
"""The values of the tag `_PHOTOMETRIC` for a colour filter array, and for linear RAW data."""
_SHORT = 3
_MIN_SCALE = 0.9
"""The fraction of the sensor's longer side from which a preview counts as the developed photo."""
_MAX_DIRECTORIES = 16
"""The number of directories that are read. A RAW file has about five, but a damaged file may have a loop."""


def refuse_preview(data: bytes) -> None:
    """Check that decoding a file gives its photo, and not a small preview of that photo.

    Raises:
        DecodeError: with the reason `unsupported_format`.
    """
    if not data.startswith((b"II*\0", b"MM\0*")):
        return
    first, *others = _iter_directories(data)
    is_reduced = first.get(_KIND, 0) & _REDUCED
    originals = [one for one in others if is_reduced or one.get(_PHOTOMETRIC) in _SENSOR_DATA]
    side = max(map(_longer_side, originals), default=0)
    is_cut_off = is_reduced and _SUBDIRECTORIES in first and not side
    if is_cut_off or first.get(_PHOTOMETRIC) in _SENSOR_DATA or _longer_side(first) < _MIN_SCALE * side:
        detail = (
            "a RAW or TIFF file of which at most a small preview can be decoded; export the photo as JPEG"
        )
        raise DecodeError("unsupported_format", detail)


def _longer_side(tags: dict[int, int]) -> int:
    return max(tags.get(_WIDTH, 0), tags.get(_HEIGHT, 0))


def _iter_directories(data: bytes) -> Iterator[dict[int, int]]:
    """Yield the tags of a TIFF's first images. Only the values of tags with one integer are meaningful."""
    order: Literal["little", "big"] = "little" if data.startswith(b"II") else "big"

    def read_number(start: int, size: int) -> int:
        return int.from_bytes(data[start : start + size], order)

    starts = [read_number(4, 4)]
    for _ in range(_MAX_DIRECTORIES):
        start = starts.pop(0)
        end = min(start + 2 + 12 * read_number(start, 2), len(data))
        entries = {read_number(at, 2): at for at in range(start + 2, end, 12)}
        yield {
            tag: read_number(at + 8, 2 if read_number(at + 2, 2) == _SHORT else 4)
            for tag, at in entries.items()
        }
        pointers = [end]
        if at := entries.get(_SUBDIRECTORIES):
            count = min(read_number(at + 4, 4), _MAX_DIRECTORIES)
            array = at + 8 if count == 1 else read_number(at + 8, 4)
            pointers += range(array, array + 4 * count, 4)
        starts += filter(None, (read_number(pointer, 4) for pointer in pointers))
        if not starts:
            return
