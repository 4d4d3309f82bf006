"""Common GPUs, and the hardware that memory is planned for."""

from __future__ import annotations

import re
from dataclasses import dataclass

from nextscale.infra.errors import UserError


@dataclass(frozen=True)
class Card:
    """A kind of GPU."""

    name: str
    gib: float
    """What CUDA offers, a little less than the card's name says."""
    peak_tflops: float | None = None
    """Of dense bf16 products."""

    def __str__(self) -> str:
        return f"{self.name} ({self.gib:.1f} GiB)"


H100 = Card("H100", 79.1, 989)
"""Assumed where no card is known."""

CARDS = (
    Card("RTX-3090", 23.6, 71),
    Card("RTX-4090", 23.5, 165),
    Card("RTX-5090", 31.3, 209),
    Card("L4", 22.0, 121),
    Card("A10G", 22.0, 70),
    Card("RTX-A6000", 47.4, 155),
    Card("L40S", 44.4, 362),
    Card("A100-40", 39.4, 312),
    Card("A100-80", 79.1, 312),
    H100,
    Card("H200", 139.7, 989),
    Card("B200", 178.3, 2250),
)

GPUS_PER_HOST = 8
"""Assumed where no machine is known."""

_MOST_GIB = 512
"""A larger number is the name of a card, such as 3080."""


@dataclass(frozen=True)
class Hardware:
    """The smallest card of a cluster, and how many cards there are."""

    card: Card
    gpus: int
    gpus_per_host: int = GPUS_PER_HOST
    host_gib: float | None = None
    """Main memory of such a host, if it is known."""
    is_assumed: bool = False
    """Whether nothing says which card it is."""


def card_named(name: str, where: str) -> Card:
    """One of `CARDS`, such as `rtx4090` or `A100 80GB`, or a card with a number of GiB.

    Raises:
        UserError: it is neither; `where` is the option or variable that has the name.
    """
    if known := [card for card in CARDS if _plain(card.name) == _plain(name)]:
        return known[0]
    number = re.fullmatch(r"(\d+(?:\.\d+)?) ?(?:gi?b)?", name.strip().lower())
    if number and 0 < float(number[1]) <= _MOST_GIB:
        return Card("GPU", float(number[1]))
    fix = f"Give its memory in GiB, such as 16, or one of {', '.join(card.name for card in CARDS)}"
    raise UserError(f"unknown GPU type {name[:60]!r}", where, fix)


def _plain(name: str) -> str:
    return re.sub(r"nvidia|geforce|rtx|gi?b$|[^a-z0-9]", "", name.lower())
