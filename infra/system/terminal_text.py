"""Make untrusted text, such as file names and captions, safe to print on a terminal."""

from __future__ import annotations

import re

from nextscale.infra.system.url_secrets import remove_url_secrets

_UNSAFE = re.compile(r"[\x00-\x1f\x7f-\x9f\u2028-\u202e\u2066-\u2069\ud800-\udfff]")
"""The characters that are unsafe to print.

They are control characters, line separators, text direction overrides, and the surrogates that stand for
bytes that were not UTF-8.
"""


def printable(text: str) -> str:
    """Make a text safe to print and to log: remove the secrets of its URLs, and escape control characters."""
    return escape_controls(remove_url_secrets(text))


def escape_controls(text: str) -> str:
    """Escape line breaks and control characters as Python does. Use this to show a value as it is stored."""
    return _UNSAFE.sub(lambda found: ascii(found[0])[1:-1], text)
