"""Read and write a TIFF directory, the list of tags that both TIFF files and EXIF blocks start with.

Values stay bytes, so they are copied exactly, whatever their text encoding.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Literal, NamedTuple

ByteOrder = Literal["little", "big"]

TEXT, SHORT, LONG = 2, 3, 4
"""The numbers of the TIFF types for text, 16-bit integers and 32-bit integers."""

HEADER_BYTES = 8

_MAGIC: dict[ByteOrder, bytes] = {"little": b"II*\0", "big": b"MM\0*"}
_ITEM_BYTES = {1: 1, 2: 1, 3: 2, 4: 4, 5: 8, 6: 1, 7: 1, 8: 2, 9: 4, 10: 8, 11: 4, 12: 8}
_ENTRY_BYTES = 12


class Tag(NamedTuple):
    """The TIFF type of a tag, and the bytes of all its values."""

    kind: int
    content: bytes

    def to_integers(self, order: ByteOrder) -> list[int]:
        """Return the tag's values as unsigned integers."""
        size = _ITEM_BYTES[self.kind]
        return [
            int.from_bytes(self.content[at : at + size], order) for at in range(0, len(self.content), size)
        ]


def get_byte_order(data: bytes) -> ByteOrder:
    """Return the byte order of a TIFF file or an EXIF block."""
    return "little" if data.startswith(b"II") else "big"


def read_tags(data: bytes, wanted: frozenset[int]) -> dict[int, Tag]:
    """Read the wanted tags of the first directory, by number. Damaged tags are skipped.

    The result is empty if the data does not start with a TIFF header. BigTIFF is not read.
    """
    order = get_byte_order(data)

    def number(start: int, size: int) -> int:
        return int.from_bytes(data[start : start + size], order)

    if not data.startswith(_MAGIC[order]):
        return {}
    first, tags = number(4, 4) + 2, dict[int, Tag]()
    entries = range(first, min(first + _ENTRY_BYTES * number(first - 2, 2), len(data)), _ENTRY_BYTES)
    for name, at in {number(at, 2): at for at in entries}.items():
        kind = number(at + 2, 2)
        size = _ITEM_BYTES.get(kind, 0) * number(at + 4, 4)
        start = at + 8 if size <= 4 else number(at + 8, 4)
        if name in wanted and 0 < size <= len(data) - start:
            tags[name] = Tag(kind, data[start : start + size])
    return tags


def write_tiff(tags: Mapping[int, Tag], order: ByteOrder, pixels: bytes = b"") -> bytes:
    """Write a TIFF file with one directory. `pixels` is placed at the offset `HEADER_BYTES`."""
    pixels += bytes(len(pixels) % 2)  # Directories and values start at even offsets.
    start = HEADER_BYTES + len(pixels)
    values_start = start + 2 + _ENTRY_BYTES * len(tags) + 4
    directory, values = len(tags).to_bytes(2, order), b""
    for name, (kind, content) in sorted(tags.items()):
        count = len(content) // _ITEM_BYTES[kind]
        directory += name.to_bytes(2, order) + kind.to_bytes(2, order) + count.to_bytes(4, order)
        if len(content) <= 4:
            directory += content.ljust(4, b"\0")
        else:
            directory += (values_start + len(values)).to_bytes(4, order)
            values += content + bytes(len(content) % 2)
    return b"".join((_MAGIC[order], start.to_bytes(4, order), pixels, directory, bytes(4), values))
