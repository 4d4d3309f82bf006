"""Find out in seconds what would make a run on a cluster fail after hours.

`python -m nextscale.infra.preflight FILE`, as a Ray job, prints what every node says about itself. The
launcher judges that. Nodes that join later are held to its version by `require_version`.
"""

from __future__ import annotations

import os
import platform
import secrets
import shutil
import socket
import sys
import tempfile
import time
from functools import cache
from importlib.metadata import version
from pathlib import Path

from pydantic import BaseModel

from nextscale.infra import storage
from nextscale.infra.errors import UserError
from nextscale.infra.local_ray import capacity
from nextscale.infra.machines import Machine, on_every_node, this_node
from nextscale.infra.manifest import digest

VERSION_VARIABLE = "NEXTSCALE_VERSION"
MARK = "NEXTSCALE_CLUSTER "

MAX_SKEW_SECONDS = 60
"""Signs of life count as old after two minutes, and S3 refuses requests that are 15 minutes off."""

MIN_FREE_BYTES = 1 << 30

_SAME = "Install the same commit, with requirements.lock, on every machine"


class Node(BaseModel):
    """What a machine says about itself."""

    address: str
    version: str
    time: float
    free_bytes: dict[str, int]
    """By temporary folder."""
    storage_error: str
    machine: Machine | None = None
    """None if its GPUs cannot be listed."""


class Cluster(BaseModel):
    """Its nodes, and how many GPUs it has or may start."""

    nodes: list[Node]
    gpus: float


@cache
def own_version() -> str:
    """Of the code that jobs run, by its content, and of what must match for it to give the same results."""
    root = Path(__file__).parents[1]
    files = sorted(file for folder in ("infra", "model", "jobs") for file in (root / folder).rglob("*.py"))
    code = digest([file.read_text("utf-8") for file in files])[:12]
    python, torch = platform.python_version().rpartition(".")[0], version("torch").partition("+")[0]
    return f"nextscale {code}, Python {python}, Ray {version('ray')}, torch {torch}"


def require_version() -> None:
    """Raise a UserError in a process that a launcher of another version has started."""
    if wanted := os.environ.get(VERSION_VARIABLE):
        _compare(own_version(), wanted, socket.gethostname())


def _compare(found: str, wanted: str, where: str) -> None:
    pairs = zip(found.split(", "), wanted.split(", "), strict=False)
    if differences := [f"{one} instead of {other}" for one, other in pairs if one != other]:
        raise UserError(f"has {' and '.join(differences)}", f"node {where}", _SAME)


def require_healthy(node: Node, asked: float, answered: float) -> None:
    """Judge what a node said between two moments, by this machine's clock.

    Raises:
        UserError: it has another version, a wrong clock or a full disk, or cannot use the home.
    """
    _compare(node.version, own_version(), node.address)
    where = f"node {node.address}"
    if (skew := max(asked - node.time, node.time - answered)) > MAX_SKEW_SECONDS:
        raise UserError(
            f"its clock and this machine's differ by {skew:,.0f} s", where, "Synchronise them (NTP)"
        )
    for folder, free in node.free_bytes.items():
        if free < MIN_FREE_BYTES:
            raise UserError(f"only {free >> 20} MiB are free in {folder}", where, "Free at least 1 GiB")
    if node.storage_error:
        raise UserError(f"cannot use the home: {node.storage_error}", where)


def describe_node(probe: str) -> str:
    """This node as JSON. `probe` is a file that the launcher has put into the home."""
    import ray

    error, own = "", f"{probe}-{secrets.token_hex(4)}"
    try:
        if not storage.exists(probe):
            raise UserError(
                "it does not see the same files", fix="Use a bucket, or a folder that all nodes share"
            )
        storage.publish_bytes(own, b".")
        storage.remove(own)
    except Exception as failure:
        error = str(failure)
    try:
        machine = this_node()
    except UserError:  # a driver that hangs must not stop work that needs no GPU
        machine = None
    folders = (tempfile.gettempdir(), ray._private.worker._global_node.get_temp_dir_path())
    return Node(
        address=ray.util.get_node_ip_address(),
        version=own_version(),
        time=time.time(),
        free_bytes={folder: shutil.disk_usage(folder).free for folder in folders},
        storage_error=error,
        machine=machine,
    ).model_dump_json()


def describe_cluster(probe: str) -> Cluster:
    """Ask every node. One that is just going away is left out."""
    import ray

    ray.init(logging_level="error")
    return Cluster(
        nodes=list(map(Node.model_validate_json, on_every_node(describe_node, probe))), gpus=capacity("GPU")
    )


if __name__ == "__main__":
    # Imported, so that each node runs its own code: Ray would send it a copy of `__main__`'s.
    from nextscale.infra import preflight

    print(MARK + preflight.describe_cluster(sys.argv[1]).model_dump_json())
