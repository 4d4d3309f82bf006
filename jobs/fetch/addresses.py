"""Restrict connections to addresses on the public internet.

An address is checked when its socket is created. So the checked address is the one that is connected to,
whatever the name resolves to a moment later, and redirects, odd spellings and numeric hosts are all covered.
"""

from __future__ import annotations

import ipaddress
import socket
from collections.abc import Callable
from typing import Any

Address = ipaddress.IPv4Address | ipaddress.IPv6Address

_NAT64 = ipaddress.IPv6Network("64:ff9b::/96")
_REFUSED = tuple(
    map(
        ipaddress.ip_network,
        (
            "168.63.129.16/32",  # cloud metadata, although the address is public
            "192.0.0.0/24",
            "192.88.99.0/24",
            "64:ff9b:1::/48",
            "2001::/32",  # tunnels, which may end at any IPv4 address
            "2002::/16",
            "fec0::/10",
        ),
    )
)
"""Networks that `is_global` takes for public in some versions of Python."""


class PrivateAddressError(OSError):
    """A host's address is not on the public internet."""

    def __init__(self) -> None:
        # One text for all addresses, so that a host with several still gives this error.
        super().__init__("not a public internet address")


def is_public(address: Address) -> bool:
    """Whether an address is on the public internet: not loopback, private, link-local or cloud metadata."""
    if isinstance(address, ipaddress.IPv6Address):
        if address.ipv4_mapped is not None:
            return is_public(address.ipv4_mapped)
        if address in _NAT64:
            return is_public(ipaddress.IPv4Address(int(address) & 0xFFFF_FFFF))
    refused = any(address in network for network in _REFUSED)
    return address.is_global and not address.is_multicast and not refused


def guarded_sockets(permits: Callable[[Address], bool]) -> Callable[[tuple[Any, ...]], socket.socket]:
    """A socket factory for aiohttp's connector, which passes the exact address that it will connect to.

    The factory raises PrivateAddressError for addresses that are not permitted.
    """

    def make(info: tuple[Any, ...]) -> socket.socket:
        family, kind, protocol, _, place = info
        if not permits(ipaddress.ip_address(str(place[0]).partition("%")[0])):
            raise PrivateAddressError
        return socket.socket(family, kind, protocol)

    return make
