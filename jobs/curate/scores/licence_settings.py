"""Normalise licence names, so that recipes and catalogues use one spelling for each licence.

A recognised licence is named by its SPDX identifier in lower case. Any other text becomes a name of its own,
so that it is never mistaken for a more permissive licence.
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
    # Arbitrary trailing text must not match, because it may name a second licence.
    r"(?:/[\w./-]*)?(?:[?#][\w=&.-]*)?"
)
_WORDS = {
    "creative-commons": "cc",
    "attribution": "by",
    "non-?commercial": "nc",
    "no-?deriv(?:s|atives|ative-works)": "nd",
    "share-?alike": "sa",
    "licen[cs]ed-under(?:-an?|-the)?|(?:public-)?licen[cs]e|version|deed|legal-?code|the": "",
    "international|unported|generic|universal|united-states|igo": "",
    r"v(?=\d)": "",
}
_CC = re.compile(r"(?:cc-)?(by(?:-(?:nc|nd|sa))*)(-\d\.\d)?(?:-[a-z]{2}(?<!nc|nd|sa))?")
_CC0 = re.compile(r"(?:cc-)?cc0|cc-(?:0|zero)|public-domain-dedication|1\.0|-")
"""The pattern for the fragments that make up the names of the CC0 licence."""

_OTHERS = re.compile(r"mit|apache(?:-2\.0)?|bsd-[23]-clause")
_REGISTRY = re.compile(
    r"https?://(?:www\.)?(?:opensource\.org|spdx\.org)/licenses?/([\w.-]+?)(?:\.html|\.php|/)?"
)
_APACHE = re.compile(r"https?://(?:www\.)?apache\.org/licenses/license-(2\.0)(?:\.txt|\.html)?")
_MARK = re.compile(r"(?:cc-)?(?:pdm|mark|public-domain-mark)(?:-1\.0)?")


@lru_cache(maxsize=4096)
def normalise_licence(text: str) -> str:
    """Return a licence's canonical name, such as `cc-by-nc-2.0` for `CC BY-NC 2.0`, its title or its URL."""
    text = text.strip().lower()
    if known := _find_spdx_id(text):
        return known
    # Issuers often give a title together with its short form or URL. All parts must name the same licence.
    parts = {
        _find_spdx_id(part.strip(" .")) for part in re.split(r"[()<>,|]| - |\s(?=http)", text) if _name(part)
    }
    longest = max(parts, key=len, default="")
    if longest and all(one in (longest, re.sub(r"-\d\.\d$", "", longest)) for one in parts):
        return longest
    return UNKNOWN if _name(text) in ("", "none", "null", "nan", "n-a") else _name(text)[:200]


def _name(text: str) -> str:
    return "-".join(re.findall(r"[\w.+]+", text.replace("_", " ")))


def _find_spdx_id(text: str) -> str:
    """Return the SPDX identifier for a licence's title, short form or URL, or "" if it is not recognised."""
    if found := _ADDRESS.fullmatch(text):
        text = f"cc-{found[1]}-{found[2] or ''}"
    elif found := _REGISTRY.fullmatch(text):
        text = found[1]
    short = _name(_APACHE.sub(r"apache \1", text)).rstrip(".")
    for words, letters in _WORDS.items():
        short = re.sub(rf"\b(?:{words})(?:\b|(?<=\bv))", letters, short)
    short = "-".join(filter(None, short.split("-")))
    if found := _CC.fullmatch(short):
        return f"cc-{'-'.join(sorted(found[1].split('-')))}{found[2] or ''}"
    if short.strip("-1.0") and not _CC0.sub("", short):
        return "cc0-1.0"
    if _MARK.fullmatch(short):
        return "cc-pdm-1.0"
    return short if _OTHERS.fullmatch(short) else ""


Licence = Annotated[str, Field(min_length=1), AfterValidator(normalise_licence)]
