"""Licences as recipes and catalogues name them: one spelling for each.

Names are SPDX identifiers in lower case, where one is recognised. Any other text stays a name of its own, so
that it is never taken for a licence that allows more.
"""

from __future__ import annotations

import re
from functools import lru_cache
from typing import Annotated

from pydantic import AfterValidator, Field

COLUMN = "licence"
UNKNOWN = "unknown"

_ADDRESS = re.compile(
    r"(?:https?://)?(?:www\.)?creativecommons\.org/(?:licenses|publicdomain)/([a-z-]+)(?:/(\d\.\d))?"
    r"(?:/[\w./-]*)?(?:[?#][\w=&.-]*)?"  # not any rest, which may name a second licence
)
_WORDS = {
    "creative-commons": "cc",
    "attribution": "by",
    "non-?commercial": "nc",
    "no-?deriv(?:s|atives|ative-works)": "nd",
    "share-?alike": "sa",
    "licen[cs]e|international|unported|generic|universal": "",
}
_CC = re.compile(r"(?:cc-)?(by(?:-(?:nc|nd|sa))*)(-\d\.\d)?(?:-[a-z]{2}(?<!nc|nd|sa))?")
_CC0 = re.compile(r"cc-?(?:0|zero)(?:-1\.0)?|public-domain-dedication(?:-cc0)?")
_MARK = re.compile(r"(?:cc-)?(?:pdm|mark|public-domain-mark)(?:-1\.0)?")


@lru_cache(maxsize=4096)
def normalised(text: str) -> str:
    """The name of a licence: `cc-by-nc-2.0` for `CC BY-NC 2.0`, its full title or its address."""
    text = text.strip().lower()
    if found := _ADDRESS.fullmatch(text):
        text = f"cc-{found[1]}-{found[2] or ''}"
    name = short = "-".join(re.findall(r"[\w.+]+", text.replace("_", " ")))
    for words, letters in _WORDS.items():
        short = re.sub(rf"\b(?:{words})\b", letters, short)
    short = "-".join(filter(None, short.split("-")))
    if found := _CC.fullmatch(short):
        return f"cc-{'-'.join(sorted(found[1].split('-')))}{found[2] or ''}"
    if _CC0.fullmatch(short):
        return "cc0-1.0"
    if _MARK.fullmatch(short):
        return "cc-pdm-1.0"
    return UNKNOWN if name in ("", "none", "null", "nan", "n-a") else name[:200]


Licence = Annotated[str, Field(min_length=1), AfterValidator(normalised)]
