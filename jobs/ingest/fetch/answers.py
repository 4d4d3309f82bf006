"""Interpret an HTTP response: its status, its opt-outs from AI training, and the type of its file."""

from __future__ import annotations

import email.utils
import re
import time
from collections.abc import Iterable, Mapping

from nextscale.jobs.ingest.fetch.outcome import RefusedError, TroubleError

AGENT = "nextscale"
"""Our crawler's name, which is sent in User-Agent and which X-Robots-Tag headers may address."""

_REFUSED = {404: "gone", 410: "gone"} | dict.fromkeys((401, 402, 403, 451), "forbidden")
_LATER = frozenset({408, 425, 429})

_NO_AI = frozenset({"noai", "noimageai", "noml", "noindex", "noimageindex", "none"})
_WITH_VALUE = re.compile(r"\b(unavailable_after|max-snippet|max-(image|video)-preview)\s*:\s*[^\s,;]*")
"""The pattern of X-Robots-Tag directives that contain a colon, and could be mistaken for an agent's name."""

_DIRECTIVE = re.compile(r"([\w*./-]+)\s*(:?)")
_NAME = re.compile(r"\*|[a-z][\w-]*")

_VAGUE = frozenset({"", "application/octet-stream", "binary/octet-stream", "application/binary"})
"""The content types that do not name a format. The file's first bytes decide the format instead."""

_MAGIC = {
    b"\xff\xd8\xff": "jpg",
    b"\x89PNG\r\n\x1a\n": "png",
    b"GIF8": "gif",
    b"BM": "bmp",
    b"II*\0": "tif",
    b"MM\0*": "tif",
}
HEAD_BYTES = 16
"""The number of leading bytes that identify a file's format."""


def check_status(status: int, headers: Mapping[str, str]) -> None:
    """Check that an HTTP status is 200, and otherwise raise a permanent or a temporary error.

    Raises:
        RefusedError: the failure is permanent.
        TroubleError: a retry may succeed.
    """
    if status == 200:
        return
    detail = f"HTTP {status}"
    if status in _LATER or status >= 500:
        reason = "server_error" if status >= 500 else "busy"
        raise TroubleError(reason, detail, status, retry_after(headers.get("Retry-After")))
    raise RefusedError(_REFUSED.get(status, "http_status"), detail, status)


def header_text(headers: Mapping[str, str], name: str) -> str:
    """Return a header's value in lower case, replacing characters that cannot be stored as UTF-8."""
    return headers.get(name, "").encode("utf-8", "replace").decode().strip().lower()


def check_robots(tags: Iterable[str], status: int, agents: Iterable[str] = ()) -> None:
    """Check that no X-Robots-Tag header forbids us, or any of the other `agents`, to use the image.

    Raises:
        RefusedError: with reason `noai`.
    """
    meant = {"*", AGENT, *map(product_token, agents)}
    for tag in tags:
        agent = "*"
        for name, colon in _DIRECTIVE.findall(_WITH_VALUE.sub("", tag.lower())):
            if colon and name not in _NO_AI:  # The name is an agent's, and applies to the rest of the header.
                agent = product_token(name) or agent
            elif agent in meant and name in _NO_AI:
                raise RefusedError("noai", f"X-Robots-Tag: {name}", status)


def product_token(agent: str) -> str:
    """Reduce a crawler's name to its product token: `GPTBot/1.0` gives `gptbot` (RFC 9309, section 2.2.1)."""
    found = _NAME.match(agent.strip().lower())
    return found[0] if found else ""


def check_type(content_type: str, encoding: str, status: int) -> None:
    """Check that a response's content type and content encoding allow it to be an image.

    Raises:
        RefusedError: with reason `not_a_picture`.
    """
    if encoding not in ("", "identity"):
        raise RefusedError(
            "not_a_picture", f"content encoding {encoding[:40]}, which was not requested", status
        )
    picture = content_type.startswith("image/") and content_type != "image/svg+xml"
    if not picture and content_type not in _VAGUE:
        raise RefusedError("not_a_picture", f"content type {content_type[:80]}", status)


def suffix_of(head: bytes, status: int) -> str:
    """Return the image file extension that matches a file's first bytes.

    Raises:
        RefusedError: with reason `not_a_picture`, if curation cannot read the format.
    """
    if head[:4] == b"RIFF" and head[8:12] == b"WEBP":
        return "webp"
    if head[4:12] in (b"ftypavif", b"ftypavis"):
        return "avif"
    if head[4:12] in (b"ftypheic", b"ftypheix"):
        return "heic"
    for magic, suffix in _MAGIC.items():
        if head.startswith(magic):
            return suffix
    raise RefusedError("not_a_picture", "unknown image format" if head else "empty response", status)


def retry_after(value: str | None) -> float | None:
    """Parse a Retry-After header into seconds to wait. Return None if it is neither a number nor a date."""
    text = (value or "").strip()
    if text.isascii() and text.isdigit():
        return float(text[:9])
    try:
        date = email.utils.parsedate_to_datetime(text)
    except ValueError, OverflowError:
        return None
    return max(0.0, date.timestamp() - time.time())
