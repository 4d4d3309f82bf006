"""Find the sentences of a text, and hide the words that it only quotes."""

from __future__ import annotations

import re

_QUOTED = re.compile(
    r'"[^"]{1,400}"|[\u201c\u201e][^\u201c\u201d\u201e]{1,400}[\u201d\u201c]|\u00ab[^\u00ab\u00bb]{1,400}\u00bb'
    r"|[\u300c\u300e][^\u300c-\u300f]{1,400}[\u300d\u300f]"
    r"|(?<!\w)['\u2018](?:[^'\u2018\u2019]|(?<=\w)['\u2019](?=\w)){1,400}['\u2019](?!\w)"
    r"|(?i:\b(?:says|saying|reads|written|words|phrase|slogan|the text|with text|titled|labell?ed)\b)"
    r"[^.\n]{1,400}"
)
SENTENCE_END = re.compile(r"(?<=[.!?:])\s+|(?<=[\u3002\uff01\uff1f\uff1a])|\n+")


def mask_quotations(text: str) -> str:
    """Replace quoted and reported words with as many underscores, unless the whole text is a quotation."""
    whole = len(text.strip())
    return _QUOTED.sub(lambda one: one[0] if len(one[0]) == whole else "_" * len(one[0]), text)
