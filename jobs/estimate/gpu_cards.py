"""List common GPU models, and describe the hardware for which memory is planned."""

from __future__ import annotations

import re
from dataclasses import dataclass

from nextscale.infra.errors import UserError


@dataclass(frozen=True)
class Card:
    """A GPU model, with its memory and peak speed."""

    name: str
    gib: float
    """The memory that CUDA makes available, in GiB. It is a little less than the advertised size."""
    peak_tflops: float | None = None
    """The peak TFLOP/s of dense bf16 matrix multiplication, or None if it is unknown."""

    def __str__(self) -> str:
        return f"{self.name} ({self.gib:.1f} GiB)"


H100 = Card("H100", 79.1, 989)
"""The GPU that is assumed if the actual model is unknown."""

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
"""The number of GPUs per host that is assumed if no machine is known."""

_MAX_GIB = 512
"""The largest number that is read as GiB of GPU memory. A larger number, such as 3080, is a GPU's name."""


@dataclass(frozen=True)
class Hardware:
    """The hardware for which memory is planned: a cluster's smallest GPU model, and its number of GPUs."""

    card: Card
    gpus: int
    gpus_per_host: int = GPUS_PER_HOST
    host_gib: float | None = None
    """The main memory of a GPU host in GiB, or None if it is unknown."""
    is_assumed: bool = False
    """Whether the GPU model is only an assumption, because it was neither detected nor named."""


def parse_card(name: str, where: str) -> Card:
    """Look up a GPU by a name such as `rtx4090` or `A100 80GB`, or build a generic one from a size in GiB.

    Raises:
        UserError: the name is neither in `CARDS` nor a size. The error cites `where`, the option or
            environment variable that gave the name.
    """
    if known := [card for card in CARDS if _normalise_name(card.name) == _normalise_name(name)]:
        return known[0]
    number = re.fullmatch(r"(\d+(?:\.\d+)?) ?(?:gi?b)?", name.strip().lower())
    if number and 0 < float(number[1]) <= _MAX_GIB:
        return Card("GPU", float(number[1]))
    fix = f"Give its memory in GiB, such as 16, or one of {', '.join(card.name for card in CARDS)}"
    raise UserError(f"unknown GPU type {name[:60]!r}", where, fix)


def _normalise_name(name: str) -> str:
    return re.sub(r"nvidia|geforce|rtx|gi?b$|[^a-z0-9]", "", name.lower())
