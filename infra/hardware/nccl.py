"""Predict which network transport NCCL will use between machines, without running NCCL.

Running NCCL would take a GPU that another run may be using. NCCL tries a network plug-in, then InfiniBand
verbs (also for RoCE), and otherwise silently falls back to TCP.
"""

from __future__ import annotations

import ctypes
import os
import resource
from pathlib import Path
from typing import Literal

from pydantic import BaseModel

_MIN_LOCKED_BYTES = 1 << 30
"""The minimum limit on locked memory for RDMA, in bytes.

NCCL pins the buffers of every connection, and containers often allow only 8 MiB.
"""


class Transport(BaseModel, frozen=True):
    """The network transport over which NCCL connects a machine's GPUs to the GPUs of other machines."""

    name: Literal["plug-in", "InfiniBand", "RoCE", "TCP"]
    detail: str
    """The names of the devices or the plug-in library in use or, for TCP, the reason for falling back."""
    problem: str = ""
    """The description of a condition that will make this transport fail. Empty if there is none."""


def nccl_transport(root: Path = Path("/")) -> Transport:
    """Predict NCCL's transport for this process from its environment, libraries and RDMA devices.

    The devices are looked up in `sys` and `dev` below `root`.
    """
    if os.environ.get("NCCL_NET", "").lower() == "socket":
        return Transport(name="TCP", detail="NCCL_NET is Socket")
    if plugin := _plugin():
        return Transport(name="plug-in", detail=plugin)
    if os.environ.get("NCCL_IB_DISABLE", "0") not in ("", "0"):
        return Transport(name="TCP", detail="NCCL_IB_DISABLE is set")
    ports = _ports(root)
    usable = {name: layer for name, (state, layer) in ports.items() if state == "ACTIVE" and _is_chosen(name)}
    if not ports:
        return Transport(name="TCP", detail="it has no RDMA device")
    if not {layer for _, layer in ports.values()} & {"InfiniBand", "Ethernet"}:
        return Transport(name="TCP", detail="its RDMA devices need a plug-in, as EFA does")
    if not any(os.access(file, os.R_OK | os.W_OK) for file in root.glob("dev/infiniband/uverbs*")):
        return Transport(name="TCP", detail="it has no permission to open /dev/infiniband/uverbs*")
    if not _can_load("libibverbs.so.1"):
        return Transport(name="TCP", detail="libibverbs is not installed")
    if not usable:
        among = " among NCCL_IB_HCA" if os.environ.get("NCCL_IB_HCA") else ""
        return Transport(name="TCP", detail=f"no RDMA port{among} is active")
    locked = resource.getrlimit(resource.RLIMIT_MEMLOCK)[0]
    is_short = 0 <= locked < _MIN_LOCKED_BYTES and not _can_lock_unlimited_memory(root)
    return Transport(
        name="InfiniBand" if "InfiniBand" in usable.values() else "RoCE",
        detail=", ".join(usable),
        problem=f"it is allowed to lock only {locked >> 10:,} KiB of memory" if is_short else "",
    )


def _plugin() -> str | None:
    """Return the name of the NCCL network plug-in that loads here, such as that for AWS's EFA, or None."""
    named = os.environ.get("NCCL_NET_PLUGIN", "")
    if named.lower() == "none":
        return None
    names = [name for one in named.split(",") if one for name in (one, f"libnccl-net-{one}.so")]
    return next(filter(_can_load, names or ["libnccl-net.so"]), None)


def _can_load(library: str) -> bool:
    try:
        ctypes.CDLL(library)
    except OSError:
        return False
    return True


def _ports(root: Path) -> dict[str, tuple[str, str]]:
    """Return the state and link layer of each RDMA port, keyed by `device:port`."""
    found = {}
    for port in sorted(root.glob("sys/class/infiniband/*/ports/*")):
        try:
            state, layer = ((port / name).read_text().split()[-1] for name in ("state", "link_layer"))
        except OSError:  # The device belongs to another container.
            continue
        found[f"{port.parents[1].name}:{port.name}"] = state, layer
    return found


def _is_chosen(port: str) -> bool:
    """Return whether NCCL_IB_HCA allows NCCL to use an RDMA port, given as `device:port`.

    The variable lists `device[:port]` entries, and devices match by prefix. A leading `^` excludes the
    entries, and a leading `=` requires exact names.
    """
    chosen = os.environ.get("NCCL_IB_HCA", "")
    excludes, chosen = chosen.startswith("^"), chosen.removeprefix("^")
    is_exact, chosen = chosen.startswith("="), chosen.removeprefix("=")
    device, _, number = port.partition(":")
    entries = (entry.partition(":") for entry in chosen.split(",") if entry)
    is_listed = any(
        (device == name if is_exact else device.startswith(name)) and wanted in ("", number)
        for name, _, wanted in entries
    )
    return not chosen or is_listed != excludes


def _can_lock_unlimited_memory(root: Path) -> bool:
    """Return whether this process has CAP_IPC_LOCK, which lifts the limit on locked memory."""
    lines = (root / "proc/self/status").read_text().splitlines()
    [mask] = (line.split()[1] for line in lines if line.startswith("CapEff:"))
    return bool(int(mask, 16) >> 14 & 1)
