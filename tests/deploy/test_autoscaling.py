"""Ray's autoscaler, with nodes that are processes of one container and only claim to have GPUs."""

from pathlib import Path

import pytest
import yaml
from tests.deploy.containers import Container, Network

pytestmark = pytest.mark.deploy

CONFIG = "/opt/venv/lib/python3.14/site-packages/ray/autoscaler/_private/fake_multi_node/example.yaml"
"""Ray looks for defaults there, and its wheel has none."""

WORK = """
import os, time, ray
from nextscale.infra.job import Resources
from nextscale.infra.outputs.manifest import Counts, Output, Receipt
from nextscale.infra.preflight import describe_cluster
from nextscale.infra.reporter import SilentReporter
from nextscale.jobs.common.runtime.units import Unit, run_units

def work(unit):
    deadline = time.monotonic() + 900  # the image does not contain tests/waiting.py
    while ray.cluster_resources().get("CPU", 0) < 2:
        assert time.monotonic() < deadline, "Timed out waiting for the autoscaler to start a second node."
        time.sleep(1)
    return Receipt(unit=unit.name, counts=Counts(), files=[])

assert describe_cluster("/tmp/probe").gpus == 0
ray.shutdown()
os.environ.update(NEXTSCALE_MAX_CPUS="2", NEXTSCALE_MAX_GPUS="1")
assert describe_cluster("/tmp/probe").gpus == 1
assert not {"CPU", "GPU"} & ray.cluster_resources().keys()
units = [Unit(name=str(number), payload=None, size=1) for number in range(6)]
for gpus in (0, 1):
    run_units(Output(f"/tmp/out{gpus}"), units, work, SilentReporter(), Resources(gpus=gpus))
    assert ray.cluster_resources().get("GPU", 0) == gpus
"""


def test_work_starts_the_nodes_that_it_needs_and_no_others(network: Network, tmp_path: Path) -> None:
    from ray.autoscaler._private.fake_multi_node.node_provider import FAKE_HEAD_NODE_ID

    groups = {"ray.head.default": (0, {"CPU": 0}), "cpu": (2, {"CPU": 1}), "gpu": (1, {"CPU": 1, "GPU": 1})}
    types = {
        name: {"node_config": {}, "max_workers": most, "resources": has | {"object_store_memory": 10**8}}
        for name, (most, has) in groups.items()
    }
    provider = {"type": "fake_multinode", "head_node_id": FAKE_HEAD_NODE_ID}
    switches = (
        "launch_multiple",
        "use_node_id_as_ip",
        "disable_node_updaters",
        "disable_launch_config_check",
    )
    config = {
        "cluster_name": "test",
        "provider": provider | dict.fromkeys(switches, True),
        "available_node_types": types,
        "head_node_type": "ray.head.default",
        "max_workers": 3,
        "idle_timeout_minutes": 60,
        "auth": {},
        "file_mounts": {},
        "cluster_synced_files": [],
    }
    steps = ("initialization", "setup", "head_setup", "worker_setup", "head_start_ray", "worker_start_ray")
    (file := tmp_path / "config").write_text(
        yaml.safe_dump(config | {f"{one}_commands": [] for one in steps})
    )
    variables = dict.fromkeys(("RAY_FAKE_CLUSTER", "RAY_enable_autoscaler_v2"), "1")
    variables |= dict.fromkeys(
        ("RAY_CLOUD_INSTANCE_ID", "RAY_OVERRIDE_NODE_ID_FOR_TESTING"), FAKE_HEAD_NODE_ID
    )
    script = """ray start --head --num-cpus=0 --include-dashboard=false --object-store-memory=100000000 \
        --autoscaling-config=$CONFIG && python -c "$WORK" """
    head = Container("head", "nextscale", [], variables, {CONFIG: file}, shm_bytes=1 << 30)
    network.start_ray(head.shell(script, CONFIG=CONFIG, WORK=WORK)).succeed()
