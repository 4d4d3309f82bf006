"""Ray's autoscaler, with nodes that are processes of one container and only claim to have GPUs."""

import pytest
import yaml
from tests.deploy.containers import Container, Network

pytestmark = pytest.mark.deploy

WORK = """
import time, ray
from nextscale.infra.job import Resources
from nextscale.infra.local_ray import capacity
from nextscale.infra.manifest import Counts, Output, Receipt
from nextscale.infra.reporter import SilentReporter
from nextscale.jobs.units import Unit, run_units

def work(unit):
    while ray.cluster_resources().get("CPU", 0) < 2:
        time.sleep(1)
    return Receipt(unit=unit.name, counts=Counts(), files=[])

ray.init("auto")
while not capacity("CPU"):
    time.sleep(1)
assert not {"CPU", "GPU"} & ray.cluster_resources().keys()
units = [Unit(name=str(number), payload=None, size=1) for number in range(6)]
for gpus in (0, 1):
    run_units(Output(f"/tmp/out{gpus}"), units, work, SilentReporter(), Resources(gpus=gpus))
    assert ray.cluster_resources().get("GPU", 0) == gpus
"""


def test_work_starts_the_nodes_that_it_needs_and_no_others(network: Network) -> None:
    from importlib.resources import files

    from ray.autoscaler._private.fake_multi_node.node_provider import FAKE_HEAD_NODE_ID

    config = yaml.safe_load(
        files("ray").joinpath("autoscaler/_private/fake_multi_node/example.yaml").read_text()
    )
    groups = {"ray.head.default": (0, {"CPU": 0}), "cpu": (2, {"CPU": 1}), "gpu": (1, {"CPU": 1, "GPU": 1})}
    config["available_node_types"] = {
        name: {"node_config": {}, "max_workers": most, "resources": has | {"object_store_memory": 10**8}}
        for name, (most, has) in groups.items()
    }
    config["idle_timeout_minutes"] = 60
    config["provider"] |= {"launch_multiple": True, "head_node_id": FAKE_HEAD_NODE_ID}
    variables = dict.fromkeys(("RAY_FAKE_CLUSTER", "RAY_enable_autoscaler_v2"), "1")
    variables |= dict.fromkeys(
        ("RAY_CLOUD_INSTANCE_ID", "RAY_OVERRIDE_NODE_ID_FOR_TESTING"), FAKE_HEAD_NODE_ID
    )
    script = """echo "$CONFIG" > /tmp/config.yaml
        ray start --head --num-cpus=0 --include-dashboard=false --object-store-memory=100000000 \
        --autoscaling-config=/tmp/config.yaml && python -c "$WORK" """
    head = Container("head", "nextscale", [], variables, shm_bytes=1 << 30)
    network.start(head.shell(script, CONFIG=yaml.safe_dump(config), WORK=WORK)).succeed()
