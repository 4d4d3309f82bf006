"""Normalise licence names, so that recipes and catalogues use one spelling for each licence.

A recognised licence is named by its SPDX identifier in lower case. Any other text becomes a name of its own,
so that it is never mistaken for a more permissive licence. Creative Commons adapted its licences before
version 4.0 to single countries and to intergovernmental organisations (IGO). Each such *port* is a licence of
its own, such as `cc-by-3.0-de`.
"""

from __future__ import annotations

import re
from functools import lru_cache
from typing import Annotated

from pydantic import AfterValidator, Field

COLUMN = "licence"
UNKNOWN = "unknown"

_ADDRESS = re.compile(
    r"(?:https?://)?(?:www\.)?creativecommons\.org/(?:licenses|publicdomain)/([a-z-]+)"
    r"(?:/(\d\.\d)(?:/([a-z]{2}|igo|scotland)(?![\w.-]))?)?"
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
    "international|unported|generic|universal": "",
    "intergovernmental-organi[sz]ations?": "igo",
    r"v(?=\d)": "",
}
_COUNTRIES: dict[str, str] = dict(
    pair.split(":")
    for pair in re.findall(
        r"\S+",
        "argentina:ar australia:au austria:at belgium:be brazil:br bulgaria:bg canada:ca chile:cl "
        "china-mainland:cn china:cn colombia:co costa-rica:cr croatia:hr czech-republic:cz denmark:dk "
        "ecuador:ec egypt:eg england-and-wales:uk england-wales:uk estonia:ee finland:fi france:fr "
        "germany:de deutschland:de greece:gr guatemala:gt hong-kong:hk hungary:hu india:in ireland:ie "
        "israel:il italy:it japan:jp south-korea:kr korea:kr luxembourg:lu macedonia:mk malaysia:my malta:mt "
        "mexico:mx netherlands:nl new-zealand:nz norway:no peru:pe philippines:ph poland:pl portugal:pt "
        "puerto-rico:pr romania:ro serbia:rs singapore:sg slovenia:si south-africa:za spain:es sweden:se "
        "switzerland:ch taiwan:tw thailand:th uganda:ug united-kingdom:uk uk-england-wales:uk "
        "united-states:us usa:us venezuela:ve vietnam:vn",
    )
)
"""The code of each country's port, by the country's name in the licence's title."""

PORT = f"(?:igo|scotland|{'|'.join(sorted(set(_COUNTRIES.values())))})"
"""The pattern for the last part of the name of a ported licence."""

_CC = re.compile(
    r"(?:cc-?)?by(?P<terms>(?:-?(?:nc|nd|sa))*)(?:-?v?(?P<major>[1-4])(?:\.?(?P<minor>\d))?)?"
    r"(?:-(?P<place>[a-z-]+))?"
)
_EARLIER_CC = re.compile(r"(?:cc-)?by(?:-(?:nc|nd|sa))*(?:-\d\.\d)?(?:-(?:[a-z]{2}|igo|united-states))?")
"""The pattern for the spellings in `_CC` that are normalised in a recipe too; see `_normalise_setting`."""
_DASHED_VERSION = re.compile(r"(?<=[-a-z])([1-4])-(\d)\b")
"""The pattern for a version whose dot was replaced, as in the constant `CC_BY_4_0`."""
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
    if longest and all(one in list_covering_names(longest) for one in parts):
        return longest
    return UNKNOWN if _name(text) in ("", "none", "null", "nan", "n-a") else _name(text)[:200]


def list_covering_names(licence: str) -> set[str]:
    """Return a licence's name, and the more general names that leave out its port, its version or both."""
    unported = re.sub(f"-{PORT}$", "", licence) if licence.startswith("cc-by") else licence
    unversioned = re.sub(r"-\d+(?:\.\d+)*$", "", unported)
    return {licence, unported, unversioned, unversioned + licence.removeprefix(unported)}


def _name(text: str) -> str:
    return "-".join(re.findall(r"[\w.+]+", text.replace("_", " ")))


def _find_spdx_id(text: str) -> str:
    """Return the SPDX identifier for a licence's title, short form or URL, or "" if it is not recognised."""
    if found := _ADDRESS.fullmatch(text):
        text = f"cc-{found[1]}-{found[2] or ''}"
        text += f"-{found[3]}" if found[3] and found[1].startswith("by") else ""
    elif found := _REGISTRY.fullmatch(text):
        text = found[1]
    short = _DASHED_VERSION.sub(r"\1.\2", _abbreviate(_APACHE.sub(r"apache \1", text)))
    if found := _CC.fullmatch(short):
        return _build_cc_id(found)
    if short.strip("-1.0") and not _CC0.sub("", short):
        return "cc0-1.0"
    if _MARK.fullmatch(short):
        return "cc-pdm-1.0"
    return short if _OTHERS.fullmatch(short) else ""


def _abbreviate(text: str) -> str:
    """Shorten the words of a licence's title to those of its short form, and join them with dashes."""
    short = _name(text).rstrip(".")
    for words, letters in _WORDS.items():
        short = re.sub(rf"\b(?:{words})(?:\b|(?<=\bv))", letters, short)
    return "-".join(filter(None, short.split("-")))


def _build_cc_id(found: re.Match[str]) -> str:
    """Build the SPDX identifier from a match of `_CC`. Return "" if the match ends in unknown terms."""
    version = found["major"] and f"{found['major']}.{found['minor'] or 0}"
    place: str = found["place"] or ""
    port = _COUNTRIES.get(place, place)
    if not re.fullmatch(PORT, port) or (version == "4.0" and port != "igo"):
        # Two letters that do not name a port give the language of the licence's text.
        if not re.fullmatch(r"(?:[a-z]{2}(?<!nc|nd|sa))?", port):
            return ""
        port = ""
    terms = sorted(re.findall("nc|nd|sa", found["terms"]))
    return "-".join(filter(None, ["cc-by", *terms, version, port]))


def _normalise_setting(text: str) -> str:
    """Normalise a licence in a recipe, but keep unusual spellings as they are written.

    Stored recipes and fingerprints contain such spellings, for example `cc-by-4-0` and `ccby4.0`. Code that
    reads the setting must therefore pass it through `normalise_licence` or `is_among`.
    """
    name, licence = _name(text.strip().lower()), normalise_licence(text)
    short = _abbreviate(name)
    is_new_cc = _CC.fullmatch(short) and ("intergovernmental" in name or not _EARLIER_CC.fullmatch(short))
    is_new = is_new_cc or _DASHED_VERSION.search(name)
    return name if is_new and normalise_licence(name) == licence else licence


Licence = Annotated[str, Field(min_length=1), AfterValidator(_normalise_setting)]
