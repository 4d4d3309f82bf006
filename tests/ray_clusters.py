"""Real Ray clusters of several nodes on loopback, whose GPUs are only Ray's logical resources."""

import json
import os
import signal
import subprocess
import tempfile
from contextlib import contextmanager
from dataclasses import dataclass

from tests.ports import find_free_port
from tests.waiting import child_process, wait_for_line, wait_for_process

LOOPBACK = {"RAY_ENABLE_WINDOWS_OR_OSX_CLUSTER": "0"}
"""The environment in which Ray's processes do not replace 127.0.0.1 with the machine's public address."""

_PROGRAM = """
import json, sys
from ray.cluster_utils import Cluster
from nextscale.infra.launching.ray_usage_stats import disable_usage_stats

disable_usage_stats()
nodes = Cluster()
for line in sys.stdin:
    nodes.add_node(**json.loads(line))
    print("joined", nodes.address, flush=True)
nodes.shutdown()
"""
"""Each line of input starts a node. In the tests' own process, this would disconnect them from their Ray."""


@dataclass
class LoopbackCluster:
    """A running cluster, with the values for `ray_address` (`url`) and for `RAY_ADDRESS` (`address`)."""

    process: subprocess.Popen
    url: str
    address: str = ""

    @property
    def settings(self):
        """The settings that submit a recipe's jobs to this cluster."""
        return ["launcher=ray_jobs", f"ray_address={self.url}"]

    def add_node(self, cpus, gpus=0, **options):
        """Start a node, and wait until it has joined. The first node is the head."""
        node = {
            "num_cpus": cpus,
            "num_gpus": gpus,
            "dashboard_agent_listen_port": find_free_port(),
            **options,
        }
        print(json.dumps(node), file=self.process.stdin, flush=True)
        self.address = wait_for_line(self.process.stdout, "a node to join", "joined").split()[-1]


@contextmanager
def loopback_cluster(python, cpus, gpus=0, **environment):
    """Yield a cluster that has only its head node, with its own ports and temporary folder."""
    port = find_free_port()
    with tempfile.TemporaryDirectory(
        dir="/tmp", ignore_cleanup_errors=True
    ) as folder:  # Sockets need a short path.
        options = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True, "cwd": folder}
        own = os.environ | LOOPBACK | {"RAY_TMPDIR": folder} | environment
        with child_process(
            [python, "-c", _PROGRAM], stop_signal=signal.SIGTERM, env=own, **options
        ) as process:
            try:
                cluster = LoopbackCluster(process, f"http://127.0.0.1:{port}")
                cluster.add_node(
                    cpus, gpus, include_dashboard=True, dashboard_host="127.0.0.1", dashboard_port=port
                )
                yield cluster
            finally:
                process.stdin.close()
                wait_for_process(process, "the cluster")


def name_unreachable_cluster():
    """Return the settings that submit a recipe's jobs to a port on which nothing listens."""
    return ["launcher=ray_jobs", f"ray_address=http://127.0.0.1:{find_free_port()}"]
