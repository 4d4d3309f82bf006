"""Find the value of a named column in a table row, and interpret the value as text or as images."""

from __future__ import annotations

import ast
import base64
import json
import re
from collections.abc import Collection, Mapping
from contextlib import suppress
from functools import lru_cache
from typing import Any

from nextscale.jobs.ingest.sources import caption_text, json_caption
from nextscale.jobs.ingest.sources.names import PICTURES, split
from nextscale.jobs.ingest.sources.selection.split_names import find_tagged_split
from nextscale.jobs.ingest.sources.tabular.columns import column_key

Media = bytes | str
"""An image or video as a table holds it: its bytes, its path or its URL."""

IMAGE_START = re.compile(rb"\xff\xd8\xff|\x89PNG|GIF8|RIFF....WEBP|....ftyp(avif|hei[cx]|mif1)", re.DOTALL)
"""The pattern of the first bytes of an image file."""

_RARER_START = re.compile(rb"II\*\0|MM\0\*|BM....\0\0\0\0|\0\0\0\x0c(jP  |JXL )", re.DOTALL)
"""The pattern of the first bytes of a TIFF, BMP, JPEG 2000 or JPEG XL file."""
_DATA_URL = re.compile(r"data:[\w/.+-]*;base64,")
_BASE64_IMAGE = re.compile(r"(?=(/9j/|iVBORw0K|R0lGOD|UklGR)[A-Za-z0-9+/=\s]{32,}\Z)")
"""The pattern of a JPEG, PNG, GIF or WebP file in base64 without a prefix. The match is empty."""
_URL = re.compile(r"https?://", re.IGNORECASE)
_MAX_LITERAL = 1 << 16
"""The maximum number of characters of a cell that is parsed as a list in Python's syntax."""
_MISSING = object()


def has_column(cells: Mapping[str, Any], name: str) -> bool:
    """Return whether a row has a column, even if its value is null. See `cell` for the syntax of `name`."""
    return _find(cells, name) is not _MISSING


def cell(cells: Mapping[str, Any], name: str | None) -> Any:
    """Return the value of a row's column, or None if the row has no such column.

    A dot selects a field of a nested value, as in `description.item`. In a list, a number selects an element,
    and any other name selects that field of every element.
    """
    found = _MISSING if name is None else _find(cells, name)
    return None if found is _MISSING else found


def list_columns(cells: Mapping[str, Any]) -> list[str]:
    """Return the names of a row's columns for a message, with the fields of nested columns after a dot."""
    names = []
    for name, value in cells.items():
        first = value[0] if isinstance(value, list) and value else value
        fields = first if isinstance(first, dict) and "bytes" not in first else ()
        names += [name, *(f"{name}.{field}" for field in fields)]
    return names


def top_column(columns: Collection[str], name: str) -> str | None:
    """Return the column that a name such as `description.item` starts with, or None if there is none.

    If no column is spelled exactly so, the only one that differs in case, spaces or punctuation is returned.
    """
    return _match_column(tuple(columns), name)


@lru_cache(maxsize=1 << 10)
def _match_column(columns: tuple[str, ...], name: str) -> str | None:
    if exact := [one for one in columns if f"{name}.".startswith(f"{one}.")]:
        return max(exact, key=len)
    key = column_key(name.partition(".")[0])
    similar = [one for one in columns if key and "." not in one and column_key(one) == key]
    return similar[0] if len(similar) == 1 else None


def parse_nested(value: Any) -> Any:
    """Parse a list or object that a cell stores as text, as CSV files do. Return other values unchanged."""
    if isinstance(value, str) and value.lstrip().startswith(("[", "{")):
        with suppress(ValueError, RecursionError):
            return json.loads(value)
        # pandas writes lists in Python's syntax.
        with suppress(ValueError, TypeError, SyntaxError, MemoryError, RecursionError):
            return ast.literal_eval(value.strip()) if len(value) <= _MAX_LITERAL else value
    return value


def as_caption(value: Any) -> tuple[str | None, str | None]:
    """Convert a cell to a caption, and return `(text, problem)`. A list gives its first text."""
    if isinstance(value, str) and value.startswith(('["', "['")):
        value = parse_nested(value)
    if isinstance(value, list):
        value = next((one for one in value if one not in (None, "")), None)
    return caption_text(value) if isinstance(value, bytes) else json_caption(value)


def as_label(value: Any) -> str | None:
    """Convert a cell to a name, such as that of a subset. Return None if it holds no text or integer."""
    return str(value) if type(value) is int else as_caption(value)[0] or None


def as_split(value: Any) -> str | None:
    """Convert a cell to the name of a split, as `as_label` does. A list gives the tag that names a split."""
    tags = parse_nested(value)
    return (find_tagged_split(tags) if isinstance(tags, list) else None) or as_label(value)


def as_media(value: Any) -> list[Media | None]:
    """Convert a cell to its images or videos, with None for each that is null. Only a list has several."""
    value = parse_nested(value)
    return list(map(_one_medium, value)) if isinstance(value, list) else [_one_medium(value)]


def is_url(media: Media | None) -> bool:
    """Return whether an image or video is given by an HTTP or HTTPS URL."""
    return isinstance(media, str) and _URL.match(media) is not None


def holds_image(value: Any) -> bool:
    """Guess whether a cell holds an image: its bytes, a Hugging Face image struct, or a path or URL."""
    value = parse_nested(value)
    if isinstance(value, bytes):
        return IMAGE_START.match(value) is not None
    if isinstance(value, list):
        return bool(value) and holds_image(value[0])
    if isinstance(value, dict):
        return bool(value.get("bytes")) or holds_image(value.get("path"))
    if not isinstance(value, str):
        return False
    return bool(
        value.startswith("data:image/") or _BASE64_IMAGE.match(value) or split(value.strip())[1] in PICTURES
    )


def embeds_image(value: Any) -> bool:
    """Return whether a cell holds the content of an image, as bytes or in base64, rather than its address."""
    first = next(filter(None, as_media(value)), None)
    return isinstance(first, bytes) and bool(IMAGE_START.match(first) or _RARER_START.match(first))


def holds_spans(value: Any) -> bool:
    """Return whether a cell holds a list of pairs, such as the start and the end of each span of a video."""
    spans = parse_nested(value)
    is_list = isinstance(spans, list) and bool(spans)
    return is_list and all(isinstance(span, list | tuple) and len(span) == 2 for span in spans)


def _find(value: Any, name: str) -> Any:
    value = parse_nested(value)
    if isinstance(value, list):
        index, _, rest = name.partition(".")
        if not index.isdecimal():
            found = [_find(one, name) if isinstance(one, Mapping) else _MISSING for one in value]
            has_field = any(one is not _MISSING for one in found)
            return [None if one is _MISSING else one for one in found] if has_field else _MISSING
        element = value[int(index)] if int(index) < len(value) else None
        return _find(element, rest) if rest else element
    if not isinstance(value, Mapping):
        return _MISSING
    if name in value:
        return value[name]
    if (top := top_column(list(map(str, value)), name)) is None:
        return _MISSING
    inner = name.split(".")[top.count(".") + 1 :]
    return _find(value.get(top), ".".join(inner)) if inner else value.get(top)


def _one_medium(value: Any) -> Media | None:
    if isinstance(value, dict):
        value = value.get("bytes") or value.get("path") or value.get("url")
    if type(value) is int:  # An id stands for the file of that name.
        return str(value)
    if not isinstance(value, str):
        return value if isinstance(value, bytes) else None
    if prefix := _DATA_URL.match(value) or _BASE64_IMAGE.match(value):
        with suppress(ValueError):
            return base64.b64decode(value[prefix.end() :])
        return None
    return value.strip() or None
