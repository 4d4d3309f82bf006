"""A list of where the outputs of an asset are, if each drop's is made from those of all earlier drops.

Locating such an output takes the manifests of every earlier stage of every earlier drop. Steps would do that
again and again, so they keep this list in the cache. It is cut off at a drop whenever something of that drop
is made. `status` never uses it, and every `run` starts it anew.
"""

from __future__ import annotations

import json
from contextlib import suppress
from typing import NamedTuple

from nextscale.infra import storage


class Link(NamedTuple):
    """The output of one drop."""

    listing: str
    """The fingerprint of the drop's raw data."""
    fingerprint: str
    content: str


def read_chain(home: str, key: str, makers: str) -> list[Link]:
    """The links of the first drops; none if other settings, code or weights, the `makers`, made them."""
    made_by, links = _read(home, key)
    return links if made_by == makers else []


def write_chain(home: str, key: str, makers: str, links: list[Link]) -> None:
    """Replace an asset's list."""
    storage.publish_bytes(_uri(home, key), json.dumps([makers, links]).encode())


def cut_chain(home: str, key: str, count: int) -> None:
    """Keep no more than the first links."""
    makers, links = _read(home, key)
    if len(links) > count:
        write_chain(home, key, makers, links[:count])


def _read(home: str, key: str) -> tuple[str, list[Link]]:
    with suppress(ValueError, TypeError):
        makers, links = json.loads(storage.find_bytes(_uri(home, key)) or b"")
        return makers, [Link(*link) for link in links]
    return "", []


def _uri(home: str, key: str) -> str:
    return storage.join(home, "cache/chains-1", f"{key}.json")
