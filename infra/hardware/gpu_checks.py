"""Check whether the GPUs of a cluster's machines can train together, and describe their network."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Sequence

from nextscale.infra.hardware.machines import Machine
from nextscale.infra.hardware.precision import choose_precision


def describe_missing_bf16(machines: Sequence[Machine]) -> str | None:
    """Return a warning if a GPU of the machines lacks bfloat16, and otherwise None."""
    gpus = [gpu for machine in machines for gpu in machine.gpus]
    old = [gpu for gpu in gpus if choose_precision(gpu.capability) == "float32"]
    if not old:
        return None
    others = ", and so do all GPUs that train with it" if len(old) < len(gpus) else ""
    precision = choose_precision(min(gpu.capability for gpu in old), allow_fp16=True)
    return (
        f"the {old[0].name} has no bfloat16, so it trains the transformer in {precision}{others}. Tokenizers "
        "and diffusion decoders train in float32, which takes more time and memory"
    )


def describe_mixed_gpus(machines: Sequence[Machine]) -> str | None:
    """Return a warning if the machines have GPUs of different models or sizes, and otherwise None.

    Ray may give a worker any of the GPUs, and each training step waits for the slowest worker.
    """
    places = defaultdict(list)
    for machine in machines:
        for gpu in machine.gpus:
            places[f"{gpu.name} ({gpu.gib:.0f} GiB)"].append(machine.address)
    if len(places) < 2:
        return None
    kinds = "; ".join(
        f"{len(where)} x {kind} on {_summarise_addresses(where)}" for kind, where in places.items()
    )
    return (
        f"the GPUs differ: {kinds}. Training must fit the smallest and waits for the slowest. "
        "Select one kind with CUDA_VISIBLE_DEVICES where Ray starts"
    )


def transport_report(machines: Sequence[Machine]) -> list[str]:
    """Return one line of text for each network transport that NCCL will use between the GPU machines.

    A last line warns if the transports differ. The list is empty if fewer than two machines have GPUs.
    """
    connected = [(one.address, one.transport) for one in machines if one.gpus and one.transport]
    places = defaultdict(list)
    for address, transport in connected if len(connected) > 1 else ():
        places[transport].append(address)
    lines = []
    for transport, where in places.items():
        if transport.name == "TCP":
            note = f", as {transport.detail}; that slows down training at scale"
        else:
            note = f" ({transport.detail})" + (f", but {transport.problem}" if transport.problem else "")
        advice = (
            ". See docs/reference/gpus.md#the-network" if transport.name == "TCP" or transport.problem else ""
        )
        lines.append(f"NCCL on {_summarise_addresses(where)}: {transport.name}{note}{advice}")
    if len({transport.name for transport in places}) > 1:
        lines.append(
            "NCCL cannot connect nodes with different transports: fix them, or set NCCL_NET=Socket on all"
        )
    return lines


def _summarise_addresses(addresses: Sequence[str]) -> str:
    first, *others = dict.fromkeys(addresses)
    return f"{first} and {len(others)} more" if others else first
