"""Match hosts against block lists of domains.

An entry also blocks its subdomains, at every port and in every spelling.
"""

from __future__ import annotations

import ipaddress
import re
import socket
from contextlib import suppress

from yarl import URL

from nextscale.jobs.ingest.fetch.block_list import BlockList

_NAME = re.compile(r"(?:[a-z0-9_-]{1,63}\.)*[a-z0-9_-]{1,63}")
_ENTRY = re.compile(r"(?:\|\||https?://)?(?:\*?\.)?(\[[0-9a-f:.]+\]|[^/:^@?]+)(?::\d+)?[/^]?")
_NUMERIC = re.compile(r"(?:.*\.)?(?:\d+|0x[0-9a-f]*)")


class BlockedDomains:
    """A block list of domains and IP addresses, against which hosts can be checked.

    Raises:
        UserError: the list is missing or malformed.
    """

    def __init__(self, path: str) -> None:
        self._list = BlockList(path, domains_in)

    def entry_for(self, host: str) -> str | None:
        """Return the list entry that blocks a host, or None. `host` is spelt as in `URL.raw_host`."""
        host = host.lower().rstrip(".")
        if address := _address(host):
            return address if address in self._list else None
        labels = host.split(".")
        domains = (".".join(labels[start:]) for start in range(len(labels)))
        return next((domain for domain in domains if domain in self._list), None)


def domains_in(line: str) -> list[str]:
    """Parse the domains or IP addresses in a line of a plain list, a hosts file or an ad blocker's list.

    Raises:
        ValueError: the line contains something else, such as the URL of a single page.
    """
    if line.startswith(("!", "[Adblock")):  # These are comments in ad blockers' lists.
        return []
    words = line.lower().split()
    if len(words) > 1 and not _address(words.pop(0)):
        raise ValueError("has several words")
    return [_domain(word) for word in words]


def _domain(word: str) -> str:
    if address := _address(word):
        return address
    if found := _ENTRY.fullmatch(word):
        host = found[1]
        with suppress(ValueError):
            host = host if host.isascii() else str(URL.build(host=host).raw_host)
        host = host.strip("[]").rstrip(".")
        if (address := _address(host)) or _NAME.fullmatch(host):
            return address or host
    raise ValueError("is neither a domain nor an IP address")


def _address(host: str) -> str | None:
    """Return the canonical spelling of an IP address, or None if the host is not an IP address.

    Resolvers also accept spellings such as `127.1` and `0x7f000001`.
    """
    with suppress(ValueError, OSError):
        if ":" in host:
            address = ipaddress.IPv6Address(host.partition("%")[0])
            return str(address.ipv4_mapped or address)
        if _NUMERIC.fullmatch(host):
            return socket.inet_ntoa(socket.inet_aton(host))
    return None
