"""Check a cluster's nodes in seconds for problems that would otherwise make a run fail after hours.

The launcher submits `python -m nextscale.infra.preflight FILE` as a Ray job, which prints a report from every
node. It then checks each report with `require_healthy`. On nodes that join later, `require_version` checks
that they have the launcher's software versions. `cluster_survey.py` runs the same program without a file, to
fit a recipe to the cluster.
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

from nextscale.infra.errors import UserError
from nextscale.infra.files import storage
from nextscale.infra.files.torch_weights import can_get_weights
from nextscale.infra.hardware.machines import (
    Machine,
    count_cores,
    on_every_node,
    read_node_resources,
    this_node,
)
from nextscale.infra.launching.local_ray import capacity, ensure_ray
from nextscale.infra.launching.ray_usage_stats import disable_usage_stats
from nextscale.infra.outputs.manifest import digest

VERSION_VARIABLE = "NEXTSCALE_VERSION"
MARK = "NEXTSCALE_CLUSTER "

MAX_SKEW_SECONDS = 60
"""The maximum difference in seconds between a node's clock and the launcher's.

Heartbeats of liveness files expire after two minutes, and S3 refuses requests whose time is 15 minutes off.
"""

MIN_FREE_BYTES = 1 << 30

_HEAD_RESOURCE = "node:__internal_head__"
"""The resource with which Ray marks the head node."""

_SAME_VERSION_FIX = "Install the same commit, with requirements.lock, on every machine"


class Node(BaseModel):
    """The report of one cluster node: its software versions, clock, free disk space and storage access."""

    address: str
    version: str
    time: float
    free_bytes: dict[str, int]
    """The free disk space in bytes, keyed by the path of each temporary folder."""
    storage_error: str
    machine: Machine | None = None
    """The node's memory, GPUs and network, or None if its GPUs cannot be listed."""
    gpus: float = 0
    """The number of GPUs that the node offers to Ray."""
    cores: int = 1
    """The number of cores that the node offers to Ray. For a node that offers none, all of its cores."""
    is_head: bool = False
    lacks_weights: bool = False
    """Whether the node cannot get the file of weights that it was asked about."""


class Cluster(BaseModel):
    """The reports of all nodes of a cluster, and the GPUs and cores that it has or can add by autoscaling."""

    nodes: list[Node]
    gpus: float
    cpus: float = 0


@cache
def own_version() -> str:
    """Return a hash of the code that jobs run, with the versions of Python, Ray and torch, as one string.

    The string must be the same on all machines for jobs to give the same results.
    """
    root = Path(__file__).parents[1]
    files = sorted(file for folder in ("infra", "model", "jobs") for file in (root / folder).rglob("*.py"))
    code = digest([file.read_text("utf-8") for file in files])[:12]
    python, torch = platform.python_version().rpartition(".")[0], version("torch").partition("+")[0]
    return f"nextscale {code}, Python {python}, Ray {version('ray')}, torch {torch}"


def require_version() -> None:
    """Raise a `UserError` if this process's software versions differ from those of the job's launcher."""
    if wanted := os.environ.get(VERSION_VARIABLE):
        _compare(own_version(), wanted, socket.gethostname())


def _compare(found: str, wanted: str, where: str) -> None:
    pairs = zip(found.split(", "), wanted.split(", "), strict=False)
    if differences := [f"{one} instead of {other}" for one, other in pairs if one != other]:
        raise UserError(f"has {' and '.join(differences)}", f"node {where}", _SAME_VERSION_FIX)


def parse_report(output: str) -> Cluster:
    """Find the cluster's report in the output of this module's program, which must contain `MARK`.

    Raises:
        UserError: a node has other software versions than this process.
    """
    cluster = Cluster.model_validate_json(output.partition(MARK)[2].splitlines()[0])
    for node in cluster.nodes:
        _compare(node.version, own_version(), node.address)
    return cluster


def require_healthy(node: Node, asked: float, answered: float) -> None:
    """Check a node's report, and raise an error if jobs would fail on that node.

    `asked` and `answered` are the times, by this machine's clock, between which the node wrote the report.

    Raises:
        UserError: the node has other versions, a wrong clock or a full disk, or cannot use the home.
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


def describe_node(probe: str, weights_url: str = "") -> str:
    """Inspect the Ray node that this task runs on, and return its `Node` report as JSON.

    Args:
        probe: the URI of a file that the launcher has written to the home, to test that the node sees it.
            With "", the home is not tested.
        weights_url: the URL of a file of weights, to test that the node can get it.
    """
    import ray

    resources = read_node_resources()
    try:
        machine = this_node()
    except UserError:  # A GPU driver that hangs must not block work that needs no GPU.
        machine = None
    folders = (tempfile.gettempdir(), ray._private.worker._global_node.get_temp_dir_path())
    return Node(
        address=ray.util.get_node_ip_address(),
        version=own_version(),
        time=time.time(),
        free_bytes={folder: shutil.disk_usage(folder).free for folder in folders},
        storage_error=_find_storage_error(probe) if probe else "",
        machine=machine,
        gpus=resources.get("GPU", 0),
        cores=int(resources.get("CPU", 0)) or count_cores(),
        is_head=_HEAD_RESOURCE in resources,
        lacks_weights=bool(weights_url) and not can_get_weights(weights_url),
    ).model_dump_json()


def _find_storage_error(probe: str) -> str:
    """Return why this node cannot see the file `probe` or write next to it, or "" if it can."""
    own = f"{probe}-{secrets.token_hex(4)}"
    try:
        if not storage.exists(probe):
            raise UserError(
                "it does not see the same files", fix="Use a bucket, or a folder that all nodes share"
            )
        storage.publish_bytes(own, b".")
        storage.remove(own)
    except Exception as failure:
        return str(failure)
    return ""


def describe_cluster(probe: str, weights_url: str = "") -> Cluster:
    """Collect the report of every node in the Ray cluster, skipping nodes that are shutting down."""
    import ray

    if not ray.is_initialized():
        disable_usage_stats()
        ray.init(logging_level="error")
    nodes = list(map(Node.model_validate_json, on_every_node(describe_node, probe, weights_url)))
    return Cluster(nodes=nodes, gpus=capacity("GPU"), cpus=capacity("CPU"))


if __name__ == "__main__":
    # Import the module so that each node runs its own code. Ray would send a copy of `__main__`'s code.
    from nextscale.infra import preflight

    ensure_ray()
    print(MARK + preflight.describe_cluster(*sys.argv[1:]).model_dump_json())
