"""The pods that the manifests and Dagster's chart describe, on a bucket that enforces the policy.

This file plays the kubelet and KubeRay's operator.
"""

from __future__ import annotations

import json
import secrets
from dataclasses import replace
from pathlib import Path
from typing import Any

import boto3
import pytest
from botocore.exceptions import ClientError
from tests.deploy.containers import Container, Network
from tests.deploy.image import output
from tests.deploy.manifests import load, ray_groups, rendered
from tests.deploy.visitor import LOGINS, Visitor
from tests.pipelines.test_scheduling import LIMIT, TINY
from tests.waiting import JOB_DEADLINE_SECONDS, wait_until

pytestmark = pytest.mark.deploy

HEAD = "nextscale-head-svc"
FULL_NAME = f"{HEAD}.nextscale.svc.cluster.local"
TOKENS = {name: secrets.token_hex() for name in ("auth_token", "postgresql-password")}


class Bucket:
    def __init__(self, network: Network) -> None:
        self.address = f"http://{network.address('s3')}:9000"
        self._owner = {"AWS_ACCESS_KEY_ID": "owner", "AWS_SECRET_ACCESS_KEY": secrets.token_hex()}
        login = dict(zip(("MINIO_ROOT_USER", "MINIO_ROOT_PASSWORD"), self._owner.values(), strict=True))
        server = network.start(Container("s3", "minio", ["server", "data"], login | {"MINIO_UPDATE": "off"}))
        server.wait_for(lambda: "API:" in server.log.read_text(), "the S3 server to start")
        self.client().create_bucket(Bucket="team")
        for key in ("sources/a", "private/a"):
            self.client().put_object(Bucket="team", Key=key, Body=b".")

    def client(self, keys: dict[str, str] | None = None, service: str = "s3") -> Any:
        options = {name.lower(): value for name, value in (keys or self._owner).items()}
        return boto3.client(service, "us-east-1", endpoint_url=self.address, **options)

    def keys(self, without: str = "") -> dict[str, str]:
        """With the rights of the policy."""
        policy = json.dumps(load("bucket-policy.yaml")[0]).replace(f'"{without}"', '"s3:GetObjectTagging"')
        role = {"RoleArn": "arn:aws:iam::0:role/any", "RoleSessionName": "test"}
        given = self.client(service="sts").assume_role(**role, Policy=policy)["Credentials"]
        return {
            "AWS_ACCESS_KEY_ID": given["AccessKeyId"],
            "AWS_SECRET_ACCESS_KEY": given["SecretAccessKey"],
            "AWS_SESSION_TOKEN": given["SessionToken"],
        }


class Cluster:
    def __init__(self, network: Network, bucket: Bucket) -> None:
        self._network, self._objects = network, rendered()
        folder = network.volume("authority")
        authority = ["openssl", "req", "-x509", "-nodes", "-subj", "/CN=ray", "-keyout", folder / "key"]
        recipe = f"{Path(TINY).read_text()}launcher: ray_jobs\nray_address: http://{HEAD}:8265\n"
        self._data = {
            one["metadata"]["name"]: one["data"] or {} for one in self._objects if "data" in one
        } | {
            "tokens": TOKENS,
            "logins": LOGINS,
            "bucket": bucket.keys()
            | {"AWS_ENDPOINT_URL": bucket.address, "NEXTSCALE_HOME": "s3://team/home"},
            "authority": {"tls.crt": output(*authority), "tls.key": (folder / "key").read_text()},
            "recipe": {"recipe.yaml": recipe},
        }

    def serve(self, name: str) -> None:
        """Start the pod behind a service, and wait for its port."""
        services = {one["metadata"]["name"]: one["spec"] for one in self._objects if one["kind"] == "Service"}
        started = self._network.start(self.pod(name, services[name]["selector"]))
        started.wait_for(
            lambda: self._network.answers(name, services[name]["ports"][0]["port"]), f"the port of {name}"
        )

    def pod(self, host: str, labels: dict[str, str]) -> Container:
        pods = (one["spec"]["template"] for one in self._objects if "template" in one.get("spec", ()))
        [pod] = (one["spec"] for one in pods if labels.items() <= one["metadata"]["labels"].items())
        return self._container(host, pod, pod["containers"][0])

    def start_ray(self, host: str, group: Any, role: str) -> None:
        pod = group["template"]["spec"]
        first, ray = (self._container(host, pod, one) for one in pod["initContainers"] + pod["containers"])
        self._network.start(first).succeed()
        options = " ".join(f"--{key}={value}" for key, value in group.get("rayStartParams", {}).items())
        script = f"ray start --block --object-store-memory=200000000 {role} {options}"
        ray = ray.shell(script, RAY_AUTH_MODE="token", RAY_AUTH_TOKEN=TOKENS["auth_token"])
        self._network.start_ray(replace(ray, shm_bytes=1 << 30))

    def _container(self, host: str, pod: Any, spec: Any) -> Container:
        environment = {}
        for source in spec.get("envFrom", ()):
            [reference] = source.values()
            environment |= {} if reference.get("optional") else self._data[reference["name"]]
        for one in spec.get("env", ()):
            secret = one.get("valueFrom", {}).get("secretKeyRef")
            environment[one["name"]] = self._data[secret["name"]][secret["key"]] if secret else one["value"]
        volumes = {one["name"]: one for one in pod.get("volumes", ())}
        mounts = {
            one["mountPath"]: self._mount(host, one, volumes.get(one["name"], {}))
            for one in spec.get("volumeMounts", ())
        }
        arguments = [one.replace("$(FQ_RAY_IP)", FULL_NAME) for one in spec.get("args", ())]
        return Container(host, spec["image"], arguments, environment, mounts, entrypoint=spec.get("command"))

    def _mount(self, host: str, mount: Any, volume: Any) -> Path:
        folder = self._network.volume(f"{host}-{mount['name']}")
        source = volume.get("configMap", {}).get("name") or volume.get("secret", {}).get("secretName")
        if not source:
            return folder
        for name, text in self._data[source].items():
            (folder / name).write_text(text)
        return folder / mount.get("subPath", "")


@pytest.fixture(scope="module")
def bucket(network: Network) -> Bucket:
    return Bucket(network)


@pytest.fixture(scope="module")
def cluster(network: Network, bucket: Bucket) -> Cluster:
    cluster, (head, cpu, _) = Cluster(network, bucket), ray_groups()
    for service in ("database", "code", "nextscale-web", "nextscale-web-read-only", "proxy"):
        cluster.serve(service)
    network.address(HEAD, FULL_NAME)
    cluster.start_ray(HEAD, head, "--head")
    cluster.start_ray("worker", cpu, f"--address={FULL_NAME}:6379")
    network.start(cluster.pod("daemon", {"component": "dagster-daemon"}))
    return cluster


def test_the_policy_allows_what_storage_does_and_no_more(
    bucket: Bucket, monkeypatch: pytest.MonkeyPatch
) -> None:
    import fsspec
    from pyarrow.fs import FSSpecHandler

    from nextscale.infra.errors import UserError
    from nextscale.infra.files import storage

    def works(keys: dict[str, str], size: int = 1) -> bool:
        for name, value in (keys | {"AWS_ENDPOINT_URL": bucket.address}).items():
            monkeypatch.setenv(name, value)
        fsspec.get_filesystem_class("s3").clear_instance_cache()
        try:
            storage.read_bytes(storage.list_files("s3://team/sources")[0].uri)
            storage.publish_bytes("s3://team/home/tried/a", bytes(size))
            FSSpecHandler(fsspec.filesystem("s3")).create_dir("team/home/tried/b", True)  # as Ray Train does
            storage.remove("s3://team/home/tried")
            return storage.is_there("s3://team/sources") and not storage.exists("s3://team/home/tried/a")
        except UserError:
            return False

    for action in ("ListBucket", "GetObject", "PutObject", "DeleteObject"):
        assert not works(bucket.keys(without=f"s3:{action}")), action
    assert works(bucket.keys(), size=110 << 20)  # uploaded in parts
    client = bucket.client(bucket.keys())
    for act, key in [
        (client.put_object, "sources/a"),
        (client.delete_object, "sources/a"),
        (client.get_object, "private/a"),
        (client.put_object, "home2/a"),
    ]:
        with pytest.raises(ClientError, match="AccessDenied"):
            act(Bucket="team", Key=key)


def test_a_reader_launches_nothing(network: Network, cluster: Cluster) -> None:
    reader = Visitor("reader", f"{network.address('proxy')}:8001")
    assert reader.launch("t2i/scored") == {"__typename": "UnauthorizedError"}
    assert not reader.runs()
    limit = {"query": LIMIT, "variables": {"pool": "gpu", "limit": 9}}
    assert "errors" in reader.request("POST", "/graphql", json=limit).json()
    assert Visitor("reader", f"{network.address('proxy')}:8000").request("GET", "/").status_code == 401


def test_a_queued_run_starts_when_a_lost_pod_is_replaced(network: Network, cluster: Cluster) -> None:
    maintainer = Visitor("maintainer", f"{network.address('proxy')}:8000")
    first, second = (maintainer.launch("+t2i/filtered") for _ in range(2))
    wait_until(
        lambda: any(network.volume("code-home").glob("alive/*")),
        "the first run to start",
        seconds=JOB_DEADLINE_SECONDS,
        interval=0.3,
        details=lambda: str(maintainer.runs()),
    )
    assert maintainer.runs()[second["run"]["runId"]]["status"] == "QUEUED"
    network.kill("code")
    cluster.serve("code")
    assert (maintainer.outcome(first), maintainer.outcome(second)) == ("FAILURE", "SUCCESS")
    runs = Visitor("reader", f"{network.address('proxy')}:8001").runs().values()
    assert len(runs) > 2
    assert len({run["repositoryOrigin"]["repositoryLocationName"] for run in runs}) == 1


def test_the_ray_job_curates_and_trains(network: Network, cluster: Cluster, bucket: Bucket) -> None:
    entrypoint = load("kubernetes/ray-job.yaml")[0]["spec"]["entrypoint"]
    script = f"ray job submit --address http://{FULL_NAME}:8265 -- {entrypoint} --select tokenizer/semantic"
    submitter = Container("submitter", "nextscale", [], {"RAY_AUTH_MODE": "token"})
    assert network.start(submitter.shell(script, RAY_AUTH_TOKEN="wrong")).end()[0] != 0
    network.start(submitter.shell(script, RAY_AUTH_TOKEN=TOKENS["auth_token"])).succeed()
    files = bucket.client().list_objects_v2(Bucket="team", Prefix="home/checkpoints/")["Contents"]
    assert any(file["Key"].endswith("/manifest.parquet") for file in files)
