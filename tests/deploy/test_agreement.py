"""What the deployment's files repeat from elsewhere."""

from importlib.metadata import version
from pathlib import Path

import yaml
from tests.deploy.image import DEPLOY
from tests.deploy.manifests import VALUES, load, ray_groups

from nextscale.assets.execution.runs import LOCATION
from nextscale.infra.config.settings import prepare_dagster_home


def test_versions_are_the_pinned_ones() -> None:
    assert load("kubernetes/ray-cluster.yaml")[0]["spec"]["rayVersion"] == version("ray")
    for file in (DEPLOY / VALUES, DEPLOY / "../../docs/reference/deployment.md"):
        assert f"dagster/dagster --version {version('dagster')} " in file.read_text()


def test_dagster_is_set_up_as_in_any_home(tmp_path: Path) -> None:
    usual = yaml.safe_load(Path(prepare_dagster_home(str(tmp_path)), "dagster.yaml").read_text())
    [shared], [values] = load("dagster.yaml"), load(VALUES)
    assert shared == usual | {"storage": shared["storage"]}
    assert values["additionalInstanceConfig"]["concurrency"] == usual["concurrency"]
    assert values["dagsterWebserver"]["workspace"]["servers"][0]["name"] == LOCATION


def test_only_the_proxy_is_published_and_only_on_localhost() -> None:
    ports = [port for one in load("compose.yaml")[0]["services"].values() for port in one.get("ports", ())]
    assert ports == ["127.0.0.1:8000:8000", "127.0.0.1:8001:8001"]


def test_jobs_are_told_how_far_the_cluster_grows() -> None:
    for group, resource in zip(ray_groups()[1:], ("cpu", "nvidia.com/gpu"), strict=True):
        [ray] = group["template"]["spec"]["containers"]
        most = group["maxReplicas"] * ray["resources"]["limits"][resource]
        assert {"name": f"NEXTSCALE_MAX_{group['groupName'].upper()}S", "value": str(most)} in ray["env"]
