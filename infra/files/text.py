"""Decode text files in the encodings that editors and spreadsheets use, including legacy code pages."""

from __future__ import annotations

import codecs
import re
from collections.abc import Callable
from contextlib import suppress

from nextscale.infra.files.code_pages import guess_code_page, is_western

_MARKS = {
    codecs.BOM_UTF32_LE: "utf-32",  # This must come first, as it starts with the UTF-16 mark.
    codecs.BOM_UTF32_BE: "utf-32",
    codecs.BOM_UTF16_LE: "utf-16",
    codecs.BOM_UTF16_BE: "utf-16",
}
_LINE_END = re.compile(r"\r*\n|\r")


def decode_text(data: bytes) -> str:
    """Decode UTF-8, UTF-16 or UTF-32, and drop the byte order mark if there is one.

    Raises:
        UnicodeDecodeError: the data is in none of these encodings.
    """
    return data.decode(wide_encoding(data) or "utf-8-sig")


def decode_file(data: bytes) -> str:
    """Decode a text file as UTF-8, UTF-16 or UTF-32, or else in a legacy code page that can be detected.

    Raises:
        UnicodeDecodeError: the encoding cannot be detected. `start` is the offset of the first bad line.
    """
    if wide_encoding(data):
        return decode_text(data)
    with suppress(UnicodeDecodeError):
        return decode_text(data)
    decode, lines = line_decoder(data), []
    offset = len(codecs.BOM_UTF8) if data.startswith(codecs.BOM_UTF8) else 0
    for line in data[offset:].splitlines(keepends=True):
        if (text := decode(line)) is None:
            reason = "not UTF-8, and the encoding cannot be detected"
            raise UnicodeDecodeError("utf-8", data, offset, offset + len(line), reason)
        lines.append(text)
        offset += len(line)
    return "".join(lines)


def split_lines(text: str) -> list[str]:
    """Split a text into lines at LF, CRLF and CR only, and not at Unicode's other line separators."""
    return _LINE_END.split(text)


def wide_encoding(head: bytes) -> str | None:
    """Return the codec name if a file's first bytes show that it is UTF-16 or UTF-32, and otherwise None."""
    if marked := next((codec for mark, codec in _MARKS.items() if head.startswith(mark)), None):
        return marked
    # Without a byte order mark, UTF-16 is recognised by Latin letters, in which every other byte is zero.
    sample = head[:1024]
    even, odd = sample[::2].count(0), sample[1::2].count(0)
    if max(even, odd) >= max(2, len(sample) // 4) and min(even, odd) <= len(sample) // 32:
        return "utf-16-le" if odd > even else "utf-16-be"
    return None


def line_decoder(head: bytes) -> Callable[[bytes], str | None]:
    """Detect a file's encoding from its first bytes, and return a function that decodes one line of it.

    The function returns None for a line that it cannot decode. Lines are decoded one by one, because files
    that were joined or edited on two systems mix encodings.
    """
    lines = [line for line in head.splitlines() if not line.isascii()]
    legacy = [line for line in lines if _try_decode(line, "utf-8") is None]
    mostly_western = 2 * sum(map(is_western, legacy)) >= len(legacy)
    code_page = guess_code_page(b"\n".join(legacy)) if legacy else None
    # A short line in another code page can be valid UTF-8 by chance.
    first = code_page if code_page and code_page != "cp1252" and len(legacy) > 0.9 * len(lines) else "utf-8"

    def decode(line: bytes) -> str | None:
        if (text := _try_decode(line, first)) is not None:
            return text
        if code_page not in (None, "cp1252"):
            return _try_decode(line, "utf-8") or _try_decode(line, code_page)
        return line.decode("cp1252") if mostly_western and is_western(line) else None

    return decode


def _try_decode(data: bytes, codec: str) -> str | None:
    try:
        return data.decode(codec)
    except UnicodeDecodeError:
        return None
