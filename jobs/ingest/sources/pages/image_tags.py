"""List the versions of the image that an HTML element shows, including responsive and lazily loaded ones."""

from __future__ import annotations

import base64
import posixpath
import re
from collections.abc import Iterator, Mapping, Sequence
from contextlib import suppress
from itertools import islice
from typing import Any
from urllib.parse import unquote, unquote_to_bytes, urljoin

from nextscale.jobs.ingest.sources.mapped.cells import Media

Element = Any
"""An element of lxml, which has no type annotations."""

_LAZY = ("data-src", "data-lazy-src", "data-original", "data-actualsrc", "data-lazy", "data-echo")
_SETS = ("data-srcset", "data-lazy-srcset", "srcset")
_MAX_VERSIONS, _MAX_ADDRESS = 16, 4096
_PLACEHOLDER_BYTES = 2000
"""The size below which an embedded image is taken for a placeholder, if the element has another version."""

_CANDIDATE = re.compile(r"([^\s,]\S*)(?:(?<=,)|\s+(\d+(?:\.\d+)?)[wx]|)")
"""The pattern of an address and its size in `srcset`. An address may contain commas."""
_DATA_URI = re.compile(
    r"data:[\w/.+-]{0,50}(?:;[\w=-]{1,30})?;base64,((?:[A-Za-z0-9+/=%\s]++(?=[\"')]))|[A-Za-z0-9+/=%]++)"
)
_LENGTH = re.compile(r"\s*(\d{1,5})(?:\.\d+)?(?:px)?\s*")
_STYLED = re.compile(r"(?:^|;) *(width|height) *:([^;]*)")


def extract_data_uris(text: str) -> tuple[str, dict[str, bytes]]:
    """Replace the base64 files in a page by short addresses, and return the page and the files by address.

    The parsers and their limits then see only the markup.
    """
    files: dict[str, bytes] = {}

    def extract(found: re.Match[str]) -> str:
        files[address := f"data:{len(files)}"] = b""
        with suppress(ValueError):
            files[address] = base64.b64decode(unquote(found[1]) + "==")
        return f"{address} " if found[0].endswith(" ") else address

    return _DATA_URI.sub(extract, text), files


def list_versions(image: Element, base: str, embedded: Mapping[str, bytes]) -> tuple[Media, ...]:
    """Return the bytes, paths or URLs of an `img` element's versions, the best first.

    `base` is the page's `<base href>`, and `embedded` comes from `extract_data_uris`.
    """
    addresses = dict.fromkeys(filter(None, map(str.strip, _iter_addresses(image))))
    versions = [one for address in addresses for one in _interpret(address, base, embedded)]
    real = [one for one in versions if isinstance(one, str) or len(one) >= _PLACEHOLDER_BYTES]
    return tuple(dict.fromkeys(real or versions))


def find_shown_side(image: Element) -> int | None:
    """Return the longest side in pixels that a page states for an image, or None if that is not in pixels."""
    stated = {name: image.get(name) for name in ("width", "height")} | dict(
        _STYLED.findall(image.get("style", ""))
    )
    sides = [_LENGTH.fullmatch(one) for one in stated.values() if one and one.strip() != "auto"]
    longest = max((int(one[1]) for one in sides if one), default=0)
    # A lazily loaded image may have the size of its placeholder.
    return longest if all(sides) and longest > 1 else None


def _iter_addresses(image: Element) -> Iterator[str]:
    pictures = islice(image.iterancestors("picture"), 1)
    sources = [source for one in pictures for source in islice(one.iter("source"), _MAX_VERSIONS)]
    yield from _list_by_size([image, *sources])
    yield from (image.get(name, "") for name in (*_LAZY, "src"))


def _list_by_size(elements: Sequence[Element]) -> list[str]:
    found = [
        pair
        for element in elements
        for name in _SETS
        for pair in _CANDIDATE.findall(element.get(name, ""), 0, _MAX_VERSIONS * _MAX_ADDRESS)
    ]
    found.sort(key=lambda pair: -float(pair[1] or 1))
    return [address.rstrip(",") for address, _ in found[:_MAX_VERSIONS]]


def _interpret(address: str, base: str, embedded: Mapping[str, bytes]) -> Iterator[Media]:
    if address.startswith("data:"):
        yield embedded.get(address) or unquote_to_bytes(address.partition(",")[2])
        return
    address = ("https:" * address.startswith("//") + address)[:_MAX_ADDRESS]
    if "://" in base:
        with suppress(ValueError):
            yield urljoin(base, address)
    elif ":" not in address:  # `urljoin` would drop the `../` of a relative base.
        yield posixpath.join(posixpath.dirname(base), address)
    yield address  # A saved page may keep its `base`, although its images are now beside it.
