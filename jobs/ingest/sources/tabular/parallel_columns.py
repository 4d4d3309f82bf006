"""Recognise interleaved documents in a table by the values of its columns.

A document is stored as two lists of the same length. At each position, one list has a text or the other has
an image. A row with an image and a list of its captions has both at the same position, and is no document.
"""

from __future__ import annotations

import re
from itertools import permutations
from typing import Any

from nextscale.jobs.ingest.sources.mapped.cells import holds_image, is_url, parse_nested
from nextscale.jobs.ingest.sources.tabular.list_columns import Rows, columns_of

USUAL_COLUMNS = ("texts", "images")
"""The names that OBELICS and OmniCorpus-CC give to the lists of texts and of images."""

_FRAME = re.compile(r"(?i)(frame|image|img|page)[-_ ]?\d+")

_MAX_LISTS = 16
"""The maximum number of list columns that are compared with each other."""


def find_parallel_columns(rows: Rows) -> tuple[str, str] | None:
    """Return the columns of texts and of images if a table's first rows are documents, or else None."""
    lists: dict[str, list[list[Any]]] = {}
    for name in sorted(columns_of(rows), key=lambda name: name not in USUAL_COLUMNS):
        values = [parse_nested(row.get(name)) for row in rows]
        if len(lists) < _MAX_LISTS and any(isinstance(value, list) and value for value in values):
            lists[name] = [value if isinstance(value, list) else [] for value in values]
    for texts, images in permutations(lists, 2):
        pairs = [one for one in zip(lists[texts], lists[images], strict=True) if all(map(_has_entry, one))]
        if 2 * sum(_alternate(*pair) for pair in pairs) > len(pairs):
            return texts, images
    return None


def _has_entry(values: list[Any]) -> bool:
    return any(map(_is_filled, values))


def _is_filled(value: Any) -> bool:
    return value not in (None, "")


def _alternate(texts: list[Any], images: list[Any]) -> bool:
    """Return whether a list of texts has its gaps where a list of images has its entries."""
    if not all(isinstance(text, str) and not _is_image(text) for text in filter(_is_filled, texts)):
        return False
    if images == [b""]:  # This stands for a list of binary values that was too large to sample.
        return None in texts
    if len(texts) != len(images) or not any(_is_image(one) or _names_frame(one) for one in images):
        return False
    return not any(_is_filled(text) and _is_filled(image) for text, image in zip(texts, images, strict=True))


def _names_frame(value: Any) -> bool:
    """Return whether a value is a short name, as for a frame of the TIFF that has a document's images."""
    return isinstance(value, str) and _FRAME.fullmatch(value) is not None


def _is_image(value: Any) -> bool:
    # The URL of an image need not have an extension, and a paragraph may start with a URL.
    is_address = is_url(value) and " " not in value.strip()
    is_prose = isinstance(value, str) and value.count(" ") > 8
    return is_address or (holds_image(value) and not is_prose)
