"""The files of infra/deploy as people apply them."""

from __future__ import annotations

import os
from string import Template
from typing import Any

import yaml
from tests.deploy.image import DEPLOY, output

VALUES = "kubernetes/dagster-values.yaml"


def load(name: str) -> list[Any]:
    # A commit may consist of digits.
    text = Template((DEPLOY / name).read_text()).safe_substitute(REGISTRY="team", COMMIT="123", BUCKET="team")
    return list(yaml.safe_load_all(text))


def rendered() -> list[Any]:
    """The objects of Dagster's chart, and ours around it. Helm would download parts of the schema."""
    command = ["helm", "template", "nextscale", os.environ["DAGSTER_CHART"], "--skip-schema-validation"]
    text = output(*command, "--skip-tests", "--values=-", text=yaml.safe_dump(load(VALUES)[0]))
    return [*filter(None, yaml.safe_load_all(text)), *load("kubernetes/services.yaml")]


def ray_groups() -> list[Any]:
    """The head, the CPU workers and the GPU workers."""
    cluster = load("kubernetes/ray-cluster.yaml")[0]["spec"]
    return [cluster["headGroupSpec"], *cluster["workerGroupSpecs"]]
