"""A node of a real Ray cluster is lost in the middle of a training, and comes back."""

from __future__ import annotations

import json
import subprocess
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from ray.cluster_utils import Cluster
from tests.jobs.support import TINY_MODEL
from tests.jobs.train.conftest import job


@pytest.fixture
def cluster(forked_python: str) -> Iterator[Cluster]:
    """Two nodes with a core each; a job runs on the first."""
    nodes = Cluster(initialize_head=True, head_node_args={"num_cpus": 1})
    nodes.add_node(num_cpus=1)
    yield nodes
    nodes.shutdown()


@pytest.mark.chaos
def test_training_goes_on_without_a_lost_node_and_takes_it_back(make_spec: Any, cluster: Cluster) -> None:
    spec = make_spec("run", model=TINY_MODEL, steps=10**6, workers=2, min_workers=1, checkpoint_every=20)
    with job(spec, RAY_ADDRESS=cluster.address) as process:
        wait_for_workers(spec.output, 2, process)
        (lost,) = cluster.worker_nodes
        cluster.remove_node(lost, allow_graceful=False)
        wait_for_workers(spec.output, 1, process)
        cluster.add_node(num_cpus=1)
        wait_for_workers(spec.output, 2, process)


def wait_for_workers(output: str, number: int, process: subprocess.Popen[bytes]) -> None:
    """Until a number of workers has written the newest checkpoint."""
    while True:
        assert process.poll() is None, "the job ended"
        receipts = sorted(Path(output).glob("checkpoints/step-*/rank-00000.json"))
        if receipts and json.loads(receipts[-1].read_text())["processes"] == number:
            return
        time.sleep(0.1)
