"""Decode text files in the encodings that editors and spreadsheets use, including legacy code pages."""

from __future__ import annotations

import codecs
import re
from collections.abc import Callable, Sequence
from contextlib import suppress

_WIDE = ("utf-16", "utf-16-le", "utf-16-be", "utf-32")
_WINDOWS = tuple(f"cp{number}" for number in (*range(1250, 1258), 874, 932, 949))
_CODE_PAGES = (*_WINDOWS, "gb18030", "big5", "koi8-r", "mac-roman")
"""The code pages that are considered. Each further one would make short texts more ambiguous."""
_DOUBLE_BYTE = ("gb18030", "big5", "cp932", "cp949")
_UTF8_BY_CHANCE = re.compile(r"[\x80-\u07ff]{1,6}\s*")
"""The pattern of what a few characters in a double-byte code page give if they happen to be valid UTF-8."""
_SHORT_BYTES = 200
_LINE_END = re.compile(r"\r*\n|\r")


def detect_encoding(data: bytes, candidates: Sequence[str]) -> str:
    """Return the likeliest codec among `candidates`, or `utf-8` if the data is UTF-8 or fits none of them."""
    import chardet  # Few files need it, and the import would slow down every command.

    allowed = ("utf-8", *candidates)
    found = chardet.detect(data, include_encodings=allowed, no_match_encoding="utf-8", compat_names=False)
    return found["encoding"] or "utf-8"


def decode_text(data: bytes) -> str:
    """Decode UTF-8, UTF-16 or UTF-32, and drop the byte order mark if there is one.

    Raises:
        UnicodeDecodeError: the data is in none of these encodings.
    """
    return data.decode(wide_encoding(data) or "utf-8-sig")


def is_legacy(data: bytes) -> bool:
    """Return whether a text file is in none of the encodings of Unicode."""
    return _try_decode(data, "utf-8") is None and not wide_encoding(data)


def decode_file(data: bytes, neighbours: Callable[[], bytes] = bytes) -> str:
    """Decode a text file as UTF-8, UTF-16 or UTF-32, or else in its likeliest legacy code page.

    A few words do not show their code page. A short file gets that of the text that `neighbours` returns, if
    there is any.

    Raises:
        UnicodeDecodeError: no encoding fits. `start` is the offset of the first bad line.
    """
    if wide_encoding(data):
        return decode_text(data)
    with suppress(UnicodeDecodeError):
        if not (_UTF8_BY_CHANCE.fullmatch(text := decode_text(data)) and (sample := neighbours())):
            return text
        code_page = detect_encoding(sample, _CODE_PAGES)
        return (code_page in _DOUBLE_BYTE and _try_decode(data, code_page)) or text
    offset = len(codecs.BOM_UTF8) if data.startswith(codecs.BOM_UTF8) else 0
    sample = neighbours() if len(data) < _SHORT_BYTES else b""
    decode, lines = line_decoder(sample or data[offset:]), []
    for line in data[offset:].splitlines(keepends=True):
        if (decoded := decode(line)) is None:
            reason = "not UTF-8, and the encoding cannot be detected"
            raise UnicodeDecodeError("utf-8", data, offset, offset + len(line), reason)
        lines.append(decoded)
        offset += len(line)
    return "".join(lines)


def split_lines(text: str) -> list[str]:
    """Split a text into lines at LF, CRLF and CR only, and not at Unicode's other line separators."""
    return _LINE_END.split(text)


def wide_encoding(head: bytes) -> str | None:
    """Return the codec name if a file's first bytes show that it is UTF-16 or UTF-32, and otherwise None."""
    if b"\0" not in head[:1024] and not head.startswith((codecs.BOM_UTF16_LE, codecs.BOM_UTF16_BE)):
        return None
    return found if (found := detect_encoding(head[:1024], _WIDE)) in _WIDE else None


def line_decoder(head: bytes) -> Callable[[bytes], str | None]:
    """Detect a file's encoding from its first bytes, and return a function that decodes one line of it.

    The function returns None for a line that it cannot decode. Lines are decoded one by one, because one
    foreign line must not turn the UTF-8 around it into mojibake.
    """
    lines = head.splitlines(keepends=True)
    # ASCII lines stay in the sample, because they show the language.
    sample = [line for line in lines if line.isascii() or _try_decode(line, "utf-8") is None]
    legacy = sum(not line.isascii() for line in sample)
    code_page = detect_encoding(b"".join(sample), _CODE_PAGES) if legacy else None
    # A short line in a code page can be valid UTF-8 by chance.
    first = code_page if code_page and legacy > 9 * (len(lines) - len(sample)) else "utf-8"

    def decode(line: bytes) -> str | None:
        if (text := _try_decode(line, first)) is not None:
            return text
        return _try_decode(line, "utf-8") or _try_decode(
            line, code_page or detect_encoding(line, _CODE_PAGES)
        )

    return decode


def _try_decode(data: bytes, codec: str) -> str | None:
    try:
        return data.decode(codec)
    except UnicodeDecodeError:
        return None
