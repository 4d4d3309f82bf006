"""This module caches the output locations of assets in which each drop depends on all earlier drops.

Locating such an output requires the manifests of every upstream stage for every earlier drop. To avoid
reading them in every step, steps keep the results in the home's cache, as a *chain* with one link per drop.
The chain is truncated at a drop whenever an output that it depends on is built for that drop. `status` never
uses the chain, and every `run` starts a new one.
"""

from __future__ import annotations

import json
from typing import NamedTuple

from nextscale.infra.files import storage
from nextscale.infra.files.caches import read_entry, write_entry


class ChainLink(NamedTuple):
    """A cache entry with the fingerprint and content hash of an asset's output for one drop."""

    listing: str
    """The fingerprint of the drop's listing of source files."""
    fingerprint: str
    content: str


def read_chain(home: str, key: str, makers: str) -> list[ChainLink]:
    """Read the cached fingerprint and content hash of an asset's output for each drop, in drop order.

    The list may cover only the first drops, and is empty if the cache is invalid.

    Args:
        makers: a hash of the settings, code and weights that determine the outputs. The cache is valid only
            if it was written with the same hash.
    """
    made_by, links = _read(home, key)
    return links if made_by == makers else []


def write_chain(home: str, key: str, makers: str, links: list[ChainLink]) -> None:
    """Replace the cached list of an asset's per-drop outputs with `links`."""
    write_entry(_uri(home, key), json.dumps([makers, links]).encode())


def cut_chain(home: str, key: str, count: int) -> None:
    """Truncate the cached list of an asset's per-drop outputs to its first `count` entries."""
    makers, links = _read(home, key)
    if len(links) > count:
        write_chain(home, key, makers, links[:count])


def _read(home: str, key: str) -> tuple[str, list[ChainLink]]:
    makers, links = json.loads(read_entry(_uri(home, key)) or b'["", []]')
    return makers, [ChainLink(*link) for link in links]


def _uri(home: str, key: str) -> str:
    return storage.join(home, "cache/chains-1", f"{key}.json")
