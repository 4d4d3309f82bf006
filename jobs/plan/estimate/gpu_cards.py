"""List common GPU models, and describe the hardware for which memory is planned."""

from __future__ import annotations

import re
from collections.abc import Sequence
from dataclasses import dataclass

from nextscale.infra.errors import UserError
from nextscale.infra.hardware.machines import Gpu
from nextscale.infra.hardware.precision import Capability, Precision, choose_precision

_T4_FP16_TFLOPS, _T4_FP32_TFLOPS = 65, 8.1


@dataclass(frozen=True)
class Card:
    """A GPU model, with its memory, peak speed and compute capability."""

    name: str
    gib: float
    """The memory that CUDA makes available, in GiB. It is a little less than the advertised size."""
    peak_tflops: float | None = None
    """The peak TFLOP/s of dense matrix multiplication in the card's `precision`, or None if it is unknown."""
    capability: Capability = (9, 0)
    """The compute capability. A card that is known only by its memory is assumed to have an H100's."""

    @property
    def precision(self) -> Precision:
        """The precision in which the card trains and runs the transformer."""
        return choose_precision(self.capability, allow_fp16=True)

    @property
    def speed_without_fp16(self) -> float:
        """The fraction of the peak speed that is left for a network that must not compute in fp16."""
        return _T4_FP32_TFLOPS / _T4_FP16_TFLOPS if self.precision == "float16" else 1.0

    def __str__(self) -> str:
        return f"{self.name} ({self.gib:.1f} GiB)"


H100 = Card("H100", 79.1, 989, (9, 0))
"""The GPU that is assumed if the actual model is unknown."""
T4 = Card("T4", 14.6, _T4_FP16_TFLOPS, (7, 5))
"""The GPU whose speed is assumed for an unknown model without bfloat16."""

CARDS = (
    T4,
    Card("RTX-3090", 23.6, 71, (8, 6)),
    Card("RTX-4090", 23.5, 165, (8, 9)),
    Card("RTX-5090", 31.3, 209, (12, 0)),
    Card("L4", 22.0, 121, (8, 9)),
    Card("A10G", 22.0, 70, (8, 6)),
    Card("RTX-A6000", 47.4, 155, (8, 6)),
    Card("L40S", 44.4, 362, (8, 9)),
    Card("A100-40", 39.4, 312, (8, 0)),
    Card("A100-80", 79.1, 312, (8, 0)),
    H100,
    Card("H200", 139.7, 989, (9, 0)),
    Card("B200", 178.3, 2250, (10, 0)),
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
    allows_fp16: bool = True
    """Whether the transformer computes in fp16 on a card without bf16. A resumed training may not."""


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


def weakest_card(gpus: Sequence[Gpu]) -> Card:
    """Describe detected GPUs as one card, with the least memory, speed and compute capability among them."""
    smallest = min(gpus, key=lambda gpu: gpu.gib)
    peak = min(filter(None, map(_peak_tflops, gpus)), default=None)
    return Card(smallest.name, smallest.gib, peak, min(gpu.capability for gpu in gpus))


def _peak_tflops(gpu: Gpu) -> float | None:
    """Look up a detected GPU's speed by the model in its name, such as `A100` in `NVIDIA A100-SXM4-80GB`."""
    words = re.split(r"[ -]", gpu.name)
    for card in CARDS:
        if card.name.removeprefix("RTX-").partition("-")[0] in words:
            return card.peak_tflops
    return T4.peak_tflops if choose_precision(gpu.capability) != "bfloat16" else None


def _normalise_name(name: str) -> str:
    return re.sub(r"nvidia|geforce|tesla|rtx|gi?b$|[^a-z0-9]", "", name.lower())
