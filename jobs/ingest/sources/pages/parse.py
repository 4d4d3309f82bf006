"""Decode a Markdown or HTML file, and turn it into a draft. No image is opened, and nothing is downloaded."""

from __future__ import annotations

import re
from contextlib import suppress

import webencodings

from nextscale.infra.files.text import decode_file, decode_text
from nextscale.jobs.ingest.sources.names import MARKDOWN, split
from nextscale.jobs.ingest.sources.pages.drafts import PageDraft, PageError, require_at_most
from nextscale.jobs.ingest.sources.pages.front_matter import split_front_matter
from nextscale.jobs.ingest.sources.pages.html_pages import parse_html
from nextscale.jobs.ingest.sources.pages.html_tree import MAX_CHARACTERS
from nextscale.jobs.ingest.sources.pages.image_tags import extract_data_uris
from nextscale.jobs.ingest.sources.pages.markdown_pages import render_markdown
from nextscale.jobs.ingest.sources.pages.site_markup import Converted, MarkupRemover

_DECLARATION = re.compile(
    rb"""<(?:meta[^<>]{1,200}?charset|\?xml[^<>]{1,50}?encoding) *= *["']?([\w-]+)""", re.I
)
_WIDER_CODECS = {"euc-jp": "euc_jis_2004", "gbk": "gb18030", "iso-2022-jp": "iso2022_jp_ext"}
"""The codecs for the labels under which browsers accept more characters than Python does."""
_HEAD_BYTES = 1 << 16
_MAX_UNDECODED = 0.01
"""The fraction of a page's characters that may be invalid in the encoding that the page declares."""


def parse_page(place: str, data: bytes) -> PageDraft:
    """Parse the content of the file at a location. The draft of an unusable page has a reason."""
    try:
        is_markdown = split(place)[1] in MARKDOWN
        text, embedded = extract_data_uris(_decode(data, is_markdown))
        if "\0" in text[:_HEAD_BYTES].rstrip("\0"):
            raise PageError("not_text", "a binary file")
        return parse_html(place, render_markdown(text) if is_markdown else _convert_html(text), embedded)
    except PageError as error:
        return PageDraft.refuse(place, error.reason, error.detail)


def _convert_html(text: str) -> Converted:
    """Remove the front matter and the template tags that an HTML page has in the source of a site."""
    require_at_most(len(text), MAX_CHARACTERS, "characters of HTML")
    body, fields = split_front_matter(text.replace("\r\n", "\n"))
    remover = MarkupRemover(body, is_markdown=False)
    return Converted(remover.convert(body), fields or {}, remover.dropped)


def _decode(data: bytes, is_markdown: bool) -> str:
    """Decode a page as Unicode, or else in the encoding that it declares, or else in a detected code page."""
    # Editors save a page as UTF-8 without changing its declaration. ISO-2022 only looks like UTF-8.
    if b"\x1b$" not in data:
        with suppress(UnicodeDecodeError):
            return decode_text(data)
    declared = None if is_markdown else _DECLARATION.search(data, 0, _HEAD_BYTES)
    encoding = webencodings.lookup(declared[1].decode()) if declared else None
    text = ""
    if encoding and "utf-16" not in encoding.name:
        wider = _WIDER_CODECS.get(encoding.name)
        text = data.decode(wider, "replace") if wider else str(webencodings.decode(data, encoding)[0])
    if text and "\ufffd" not in text:
        return text
    is_usable = text.count("\ufffd") < _MAX_UNDECODED * len(text)
    if not (is_usable and encoding and encoding.name != "utf-8"):
        with suppress(UnicodeDecodeError):
            return decode_file(data)
    if not is_usable:
        raise PageError("not_text", "not UTF-8, and the encoding cannot be detected")
    return text
