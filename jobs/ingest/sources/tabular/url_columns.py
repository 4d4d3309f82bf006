"""Guess which columns of a table hold the URLs and the captions, from their names and its first rows."""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence

from nextscale.infra.errors import UserError
from nextscale.jobs.ingest.sources.names import PICTURES, split
from nextscale.jobs.ingest.sources.tabular.columns import column_key, format_columns
from nextscale.jobs.ingest.sources.tabular.list_columns import Rows, columns_of, likeliest_captions, texts_in

SAMPLE_ROWS = 100

IMAGE_URL_NAMES = ("imageurl", "imgurl", "photourl", "imagelink", "image", "img")
URL_NAMES = ("url", "link", "uri", "src")
"""The usual names of a URL column, normalised by `column_key`."""

_URL = re.compile(r"\s*https?://", re.IGNORECASE)


def guess_url_column(rows: Rows, uri: str) -> str | None:
    """Guess which column holds the image URLs. Return None if no column has URLs.

    Raises:
        UserError: several columns are equally likely.
    """

    def called(names: Sequence[str]) -> list[str]:
        return [one for one in columns_of(rows) if column_key(one) in names and _share(_URL.match, rows, one)]

    named = called(IMAGE_URL_NAMES) or called(URL_NAMES)
    found = [one for one in columns_of(rows) if one in named or _share(_URL.match, rows, one) >= 0.5]
    of_images = [
        one for one in found if _share(lambda url: split(url.strip())[1] in PICTURES, rows, one) >= 0.5
    ]
    # If names and extensions disagree, the choice is ambiguous: `url` may be the web page, or the other
    # column may be a thumbnail.
    likely = [one for one in named if one in of_images] or [*named, *of_images] or found
    return only_candidate(likely, "URLs", "url_column", uri)


def guess_caption_column(rows: Rows, image: str, uri: str) -> str | None:
    """Guess which column holds the captions for the column `image`. Return None if none seems to.

    Raises:
        UserError: several columns are equally likely.
    """
    found = likeliest_captions(rows, [image])
    # This is a table without a header, whose captions may be single words.
    if not found and set(columns_of(rows)) == {"1", "2"}:
        found = [one for one in {"1", "2"} - {image} if _share(str.isalpha, rows, one) >= 0.5]
    return only_candidate(found, "captions", "caption_column", uri)


def only_candidate(columns: Sequence[str], what: str, setting: str, uri: str) -> str | None:
    """Return the single candidate column, or None if there is no candidate.

    Raises:
        UserError: there are several candidates for `what`. The message suggests choosing with `setting`.
    """
    if len(columns) > 1:
        raise UserError(
            f"several columns may hold the {what}: {format_columns(columns)}",
            uri,
            f"Choose one with {setting}",
        )
    return columns[0] if columns else None


def _share(test: Callable[[str], object], rows: Rows, column: str) -> float:
    """Return the fraction of a column's non-blank texts that pass a test."""
    texts = [text for row in rows for text in texts_in(row.get(column))]
    return sum(bool(test(text)) for text in texts) / max(1, len(texts))
