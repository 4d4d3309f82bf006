"""The images in a row of a benchmark's dataset, in whichever form and column it has them."""

from __future__ import annotations

import base64
import os
import re
from collections.abc import Iterator
from pathlib import Path, PurePosixPath
from typing import Any

_SIGNATURES = r"[/_]9j[/_]|iVBORw0KGg|R0lGOD|UklGR|SUkqA|TU0AK|Qk[\w+/-]{6}AAAA|AAAA.GZ0eX"
"""How JPEG, PNG, GIF, WebP, TIFF, BMP and AVIF files begin in base64."""

_BASE64 = re.compile(rf"(?<![\w+/-])(?:{_SIGNATURES})[\w+/\r\n-]{{32,}}", re.ASCII)
"""Sought anywhere in a text, so also in a data URL, or in a list that was stored as one string."""

_FILE_NAME = re.compile(r".{1,2000}\.(?:jpe?g|png|gif|webp|tiff?|bmp|avif|heic)(?:\?\S*)?", re.IGNORECASE)


class MissingImageError(Exception):
    """A row names an image that is not in the dataset's folder; the argument is that name."""


def images_in(row: dict[str, Any], folder: Path) -> list[bytes]:
    """The image files of a row: those that it embeds, and those that it names below the dataset's folder.

    Raises:
        MissingImageError: an image is elsewhere. Beside an embedded image, a mere name counts as its id.
    """
    values = list(_leaves(row))
    embedded = [data for value in values for data in _embedded(value)]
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
    """The values at any depth; for an image of `datasets`, its bytes, or else its path."""
    if isinstance(value, dict) and value.keys() == {"bytes", "path"}:
        yield value["bytes"] or (value["path"] and PurePosixPath(value["path"]))
    elif isinstance(value, dict | list | tuple):
        for one in value.values() if isinstance(value, dict) else value:
            yield from _leaves(one)
    else:
        yield value


def _embedded(value: Any) -> list[bytes]:
    if isinstance(value, bytes):
        is_text = value.isascii()  # which no image file is
        return (is_text and _embedded(value.decode())) or ([value] if value else [])
    texts = _BASE64.findall(value) if isinstance(value, str) else ()
    return [_decoded("".join(text.split())) for text in texts]


def _decoded(text: str) -> bytes:
    """Either alphabet, without its padding. One character too many is of a file that was cut off."""
    return base64.urlsafe_b64decode(text + ("A==" if len(text) % 4 == 1 else "=="))
