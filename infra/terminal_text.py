"""Untrusted text, such as file names and captions, in a form that is safe to print."""

from __future__ import annotations

import re

_UNSAFE = re.compile(r"[\x00-\x1f\x7f-\x9f\u2028-\u202e\u2066-\u2069\ud800-\udfff]")
"""Control characters, line separators, overrides of the writing direction, and bytes that were not UTF-8."""


def printable(text: str) -> str:
    """One line that cannot control a terminal: such characters are escaped as in Python."""
    return _UNSAFE.sub(lambda found: ascii(found[0])[1:-1], text)
