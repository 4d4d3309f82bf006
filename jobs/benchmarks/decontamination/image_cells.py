"""Extract the images from a row of a benchmark's dataset, whatever their column and encoding."""

from __future__ import annotations

import base64
import os
import re
from collections.abc import Iterator
from pathlib import Path, PurePosixPath
from typing import Any

_SIGNATURES = r"[/_]9j[/_]|iVBORw0KGg|R0lGOD|UklGR|SUkqA|TU0AK|Qk[\w+/-]{6}AAAA|AAAA.GZ0eX"
"""A pattern for the first base64 characters of JPEG, PNG, GIF, WebP, TIFF, BMP and AVIF files."""

_BASE64 = re.compile(rf"(?<![\w+/-])(?:{_SIGNATURES})[\w+/\r\n-]{{32,}}", re.ASCII)
"""A pattern for a base64 image anywhere in a text, such as in a data URL or a list stored as a string."""

_FILE_NAME = re.compile(r".{1,2000}\.(?:jpe?g|png|gif|webp|tiff?|bmp|avif|heic)(?:\?\S*)?", re.IGNORECASE)


class MissingImageError(Exception):
    """The error for a row that names an image outside the dataset's folder. Its argument is the name."""


def images_in(row: dict[str, Any], folder: Path) -> list[bytes]:
    """Return the bytes of a row's images: the embedded ones, and the files it names in the dataset's folder.

    Raises:
        MissingImageError: a named image is not in the folder. If the row also embeds an image, a bare file
            name is taken as that image's id instead.
    """
    values = list(_leaves(row))
    embedded = [data for value in values for data in _embedded_images(value)]
    named = []
    for value in values:
        is_link = isinstance(value, PurePosixPath)
        if is_link or (isinstance(value, str) and _FILE_NAME.fullmatch(value)):
            path = PurePosixPath(value)
            if not path.is_absolute() and ".." not in path.parts and os.path.isfile(folder / path):
                named.append((folder / path).read_bytes())
            elif is_link or not embedded:
                raise MissingImageError(str(value))
    return [*embedded, *named]


def _leaves(value: Any) -> Iterator[Any]:
    """Yield the scalar values of a nested structure. For a `datasets` image, yield its bytes or its path."""
    if isinstance(value, dict) and value.keys() == {"bytes", "path"}:
        yield value["bytes"] or (value["path"] and PurePosixPath(value["path"]))
    elif isinstance(value, dict | list | tuple):
        for one in value.values() if isinstance(value, dict) else value:
            yield from _leaves(one)
    else:
        yield value


def _embedded_images(value: Any) -> list[bytes]:
    if isinstance(value, bytes):
        is_text = value.isascii()  # no image file is pure ASCII
        return (is_text and _embedded_images(value.decode())) or ([value] if value else [])
    texts = _BASE64.findall(value) if isinstance(value, str) else ()
    return [_decode_base64("".join(text.split())) for text in texts]


def _decode_base64(text: str) -> bytes:
    """Decode standard or URL-safe base64 that may lack its padding, or may have been truncated."""
    return base64.urlsafe_b64decode(text + ("A==" if len(text) % 4 == 1 else "=="))
