"""A small project shared by the asset tests: two drops of generated pictures, curated once."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import dagster as dg
import pytest
from small_project import small_recipe

from nextscale.assets.home.project import Project
from nextscale.assets.planner.plan import StageResult, materialize_stale
from nextscale.infra.config.settings import prepare_dagster_home


@pytest.fixture(scope="package")
def curated(
    ray_session: None, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[tuple[Project, dg.DagsterInstance, list[StageResult]]]:
    """A project with finished curation, its Dagster instance, and the results of the walk."""
    home = str(tmp_path_factory.mktemp("home"))
    project = Project(small_recipe(), home)
    with dg.DagsterInstance.from_config(prepare_dagster_home(home)) as instance:
        results = list(materialize_stale(project, instance, "t2i/*"))
        yield project, instance, results


@pytest.fixture
def instance(tmp_path: Path) -> Iterator[dg.DagsterInstance]:
    """A Dagster instance without history."""
    with dg.DagsterInstance.from_config(prepare_dagster_home(str(tmp_path / "history"))) as instance:
        yield instance
