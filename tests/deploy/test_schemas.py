"""The manifests against the schemas of Kubernetes, KubeRay and Dagster's chart."""

from __future__ import annotations

import json
import os
from pathlib import Path
from typing import Any

import kubernetes_validate
import pytest
import yaml
from jsonschema import Draft202012Validator
from referencing import Registry, Resource
from tests.deploy.manifests import VALUES, load, ray_groups, rendered

pytestmark = [pytest.mark.deploy, pytest.mark.usefixtures("tools")]

KUBERNETES = "1.34"


def without_nulls(value: Any) -> Any:
    """The chart leaves fields empty, and Kubernetes ignores those."""
    if isinstance(value, dict):
        return {key: without_nulls(one) for key, one in value.items() if one is not None}
    return list(map(without_nulls, value)) if isinstance(value, list) else value


def closed(schema: dict[str, Any]) -> dict[str, Any]:
    return {"additionalProperties": False} | schema if "properties" in schema else schema


def merged(default: Any, given: Any) -> Any:
    if isinstance(default, dict) and isinstance(given, dict):
        return default | {key: merged(default.get(key), one) for key, one in given.items()}
    return given


def test_objects_fit_kubernetes() -> None:
    pods = [{"apiVersion": "v1", "kind": "Pod"} | group["template"] for group in ray_groups()]
    for one in (*rendered(), *pods):
        kubernetes_validate.validate(without_nulls(one), KUBERNETES, strict=True)
    pods[0]["spec"]["volume"] = []
    with pytest.raises(kubernetes_validate.ValidationError):
        kubernetes_validate.validate(pods[0], KUBERNETES, strict=True)


@pytest.mark.parametrize("kind", ["cluster", "job"])
def test_ray_fits_kuberay(kind: str) -> None:
    text = Path(os.environ["KUBERAY_CHART"], f"crds/ray.io_ray{kind}s.yaml").read_text()
    versions = {one["name"]: one["schema"] for one in yaml.load(text, yaml.CSafeLoader)["spec"]["versions"]}
    schema = Draft202012Validator(
        json.loads(json.dumps(versions["v1"]["openAPIV3Schema"]), object_hook=closed)
    )
    [manifest] = load(f"kubernetes/ray-{kind}.yaml")
    schema.validate(manifest)
    assert not schema.is_valid(merged(manifest, {"spec": {"authOption": {}}}))


def test_values_fit_the_chart() -> None:
    schemas = Path(kubernetes_validate.__file__).with_name("kubernetes-json-schema")
    types = json.loads((schemas / f"v{KUBERNETES}.0-local/_definitions.json").read_text())
    kubernetes = Resource.from_contents(types | {"definitions": types["$defs"]})
    chart, part, [ours] = Path(os.environ["DAGSTER_CHART"]), "dagster-user-deployments", load(VALUES)
    for folder, given in ((chart, ours), (chart / "charts" / part, ours[part])):
        schema = Draft202012Validator(
            json.loads((folder / "values.schema.json").read_text()),
            registry=Registry(retrieve=lambda _: kubernetes),
        )
        values = merged(yaml.safe_load((folder / "values.yaml").read_text()), given)
        schema.validate(values)
        assert not schema.is_valid(values | {"imagePullSecrets": 1})
