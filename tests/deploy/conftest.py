from __future__ import annotations

import os
import shutil
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest
from tests.deploy.containers import PATH, Network
from tests.deploy.image import build

_PROGRAMS = ("bwrap", "docker-compose", "helm", "initdb", "ip", "minio", "mmdebstrap", "weed")


@pytest.fixture(scope="session")
def tools() -> None:
    lacking = [one for one in _PROGRAMS if not shutil.which(one, path=PATH)] + ["root"] * (os.getuid() != 0)
    lacking += [f"${one}" for one in ("DAGSTER_CHART", "KUBERAY_CHART") if one not in os.environ]
    if lacking:
        pytest.exit(
            f"the deployment's test needs {', '.join(lacking)}; see docs/reference/deployment.md#kubernetes",
            1,
        )


@pytest.fixture(scope="session")
def root(tools: None) -> Iterator[Path]:
    """The image's files. Those in `$IMAGE_ROOT` are built only once."""
    with TemporaryDirectory() as folder:
        root = Path(os.environ.get("IMAGE_ROOT", f"{folder}/root"))
        if not root.exists():
            build(root)
        yield root


@pytest.fixture(scope="module")
def network(root: Path, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Network]:
    with closing(Network(root, tmp_path_factory.mktemp("network"))) as network:
        yield network
