"""Decode a Markdown or HTML file, and turn it into a draft. No image is opened, and nothing is downloaded."""

from __future__ import annotations

import re
from contextlib import suppress

import webencodings

from nextscale.infra.files.text import decode_file, decode_text
from nextscale.jobs.ingest.sources.names import MARKDOWN, split
from nextscale.jobs.ingest.sources.pages.drafts import Draft, PageError
from nextscale.jobs.ingest.sources.pages.html_pages import parse_html
from nextscale.jobs.ingest.sources.pages.image_tags import extract_data_uris
from nextscale.jobs.ingest.sources.pages.markdown_pages import render_markdown

_DECLARATION = re.compile(
    rb"""<(?:meta[^<>]{1,200}?charset|\?xml[^<>]{1,50}?encoding) *= *["']?([\w-]+)""", re.I
)
_HEAD_BYTES = 1 << 16
_MAX_UNDECODED = 0.01
"""The fraction of a page's characters that may be invalid in the encoding that the page declares."""


def parse_page(place: str, data: bytes) -> Draft:
    """Parse the content of the file at a location. The draft of an unusable page has a reason."""
    try:
        is_markdown = split(place)[1] in MARKDOWN
        text, embedded = extract_data_uris(_decode(data, is_markdown))
        if "\0" in text[:_HEAD_BYTES].rstrip("\0"):
            raise PageError("not_text", "a binary file")
        markup, metadata = render_markdown(text) if is_markdown else (text, {})
        return parse_html(place, markup, embedded, metadata)
    except PageError as error:
        return Draft.refuse(place, error.reason, error.detail)


def _decode(data: bytes, is_markdown: bool) -> str:
    """Decode a page as Unicode, or else in the encoding that it declares, or else in a detected code page."""
    # Editors save a page as UTF-8 without changing its declaration. ISO-2022 only looks like UTF-8.
    if b"\x1b$" not in data:
        with suppress(UnicodeDecodeError):
            return decode_text(data)
    declared = None if is_markdown else _DECLARATION.search(data, 0, _HEAD_BYTES)
    encoding = webencodings.lookup(declared[1].decode()) if declared else None
    text = str(webencodings.decode(data, encoding)[0]) if encoding and "utf-16" not in encoding.name else ""
    if text and "\ufffd" not in text:
        return text
    is_usable = text.count("\ufffd") < _MAX_UNDECODED * len(text)
    if not (is_usable and encoding and encoding.name != "utf-8"):
        with suppress(UnicodeDecodeError):
            return decode_file(data)
    if not is_usable:
        raise PageError("not_text", "not UTF-8, and the encoding cannot be detected")
    return text
