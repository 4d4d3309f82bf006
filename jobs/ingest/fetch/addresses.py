"""Restrict connections to addresses on the public internet.

An address is checked when its socket is created. So the checked address is the address that is connected to,
even if the host name resolves differently a moment later. This also covers redirects, unusual spellings and
numeric hosts.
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
            "168.63.129.16/32",  # This public address serves cloud metadata.
            "192.0.0.0/24",
            "192.88.99.0/24",
            "64:ff9b:1::/48",
            "2001::/32",  # These are tunnels, which may end at any IPv4 address.
            "2002::/16",
            "fec0::/10",
        ),
    )
)
"""The networks that are refused although `is_global` treats them as public in some versions of Python."""


class PrivateAddressError(OSError):
    """The error for a host whose address is not on the public internet."""

    def __init__(self) -> None:
        # The message is the same for all addresses, so that a host with several addresses still gives this
        # error instead of a combined one.
        super().__init__("not a public internet address")


def is_public(address: Address) -> bool:
    """Return whether an address is public, and so not loopback, private, link-local or cloud metadata."""
    if isinstance(address, ipaddress.IPv6Address):
        if address.ipv4_mapped is not None:
            return is_public(address.ipv4_mapped)
        if address in _NAT64:
            return is_public(ipaddress.IPv4Address(int(address) & 0xFFFF_FFFF))
    refused = any(address in network for network in _REFUSED)
    return address.is_global and not address.is_multicast and not refused


def guarded_sockets(permits: Callable[[Address], bool]) -> Callable[[tuple[Any, ...]], socket.socket]:
    """Build a socket factory for aiohttp that raises `PrivateAddressError` unless `permits(address)` holds.

    aiohttp's connector passes the factory the exact address that it will connect to.
    """

    def make(info: tuple[Any, ...]) -> socket.socket:
        family, kind, protocol, _, place = info
        if not permits(ipaddress.ip_address(str(place[0]).partition("%")[0])):
            raise PrivateAddressError
        return socket.socket(family, kind, protocol)

    return make
