"""A node of a real Ray cluster is lost in the middle of a training, and comes back."""

from __future__ import annotations

import json
import os
import subprocess
from pathlib import Path
from typing import Any

import pytest
from tests.jobs.support import TINY_MODEL
from tests.jobs.train.conftest import job
from tests.waiting import JOB_DEADLINE_SECONDS, wait_for_line, wait_for_process, wait_until

CLUSTER = """
import sys
from ray.cluster_utils import Cluster
from nextscale.infra.launching.ray_usage_stats import disable_usage_stats

disable_usage_stats()
nodes = Cluster(initialize_head=True, head_node_args={"num_cpus": 1})
nodes.add_node(num_cpus=1)
print(nodes.address, flush=True)
for _ in sys.stdin:
    if nodes.worker_nodes:
        nodes.remove_node(*nodes.worker_nodes, allow_graceful=False)
    else:
        nodes.add_node(num_cpus=1)
nodes.shutdown()
"""
"""Two nodes with a core each; every line of input takes the second away, or brings it back.

In the tests' own process, it would disconnect them from their Ray.
"""

LOOPBACK = {"RAY_ENABLE_WINDOWS_OR_OSX_CLUSTER": "0"}


@pytest.mark.chaos
def test_training_goes_on_without_a_lost_node_and_takes_it_back(make_spec: Any, forked_python: str) -> None:
    spec = make_spec("run", model=TINY_MODEL, steps=10**6, workers=2, min_workers=1, checkpoint_every=5)
    pipes: dict[str, Any] = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
    with subprocess.Popen([forked_python, "-c", CLUSTER], env=os.environ | LOOPBACK, **pipes) as cluster:
        try:
            address = wait_for_line(cluster.stdout, "the address of the cluster").strip()
            with job(spec, RAY_ADDRESS=address, **LOOPBACK) as process:
                wait_for_workers(spec.output, 2, process)
                for workers in (1, 2):
                    print(file=cluster.stdin, flush=True)
                    wait_for_workers(spec.output, workers, process)
        finally:
            cluster.stdin.close()
            wait_for_process(cluster, "the cluster")


def wait_for_workers(output: str, number: int, process: subprocess.Popen[bytes]) -> None:
    """Until a number of workers has written the newest checkpoint."""

    def is_newest() -> bool:
        receipts = sorted(Path(output).glob("checkpoints/step-*/rank-00000.json"))
        return bool(receipts) and json.loads(receipts[-1].read_text())["processes"] == number

    what = f"a checkpoint of {number} workers"
    wait_until(is_newest, what, seconds=JOB_DEADLINE_SECONDS, interval=0.1, process=process)
