"""A home's SQLite files, read directly, say what Dagster says; where they might not, Dagster is asked."""

from __future__ import annotations

import shutil
import subprocess
import sys
from dataclasses import replace
from pathlib import Path

import dagster as dg
import pytest
from tests.dagster_databases import close_connections

from nextscale.assets.execution.build import asset_key
from nextscale.assets.home.dagster_records import CHECKS_TAG, InstanceRecords, read_records
from nextscale.assets.planner.status import all_statuses
from nextscale.pipelines.workspace.home import Workspace


@pytest.fixture
def project(curated, tmp_path):
    close_connections()
    return replace(curated[0], home=shutil.copytree(curated[0].home, str(tmp_path / "home")))


def open_instance(project):
    return dg.DagsterInstance.from_config(f"{project.home}/dagster")


def test_both_ways_agree_on_the_latest_of_each_output(project):
    with open_instance(project) as instance:
        asked = InstanceRecords(project, instance)
        before = all_statuses(project, read_records(project))
        tags = {**asked.latest("t2i/topics", "t2i-0000").tags, CHECKS_TAG: "failed"}
        for event in (
            dg.AssetMaterialization(asset_key("t2i/topics"), partition="t2i-0000", tags=tags),
            dg.AssetMaterialization(asset_key("packs/sft"), metadata={"fingerprint": "first"}),
            dg.AssetMaterialization(asset_key("packs/sft"), metadata={"fingerprint": "second"}),
            dg.AssetObservation(asset_key("t2i/scored"), partition="t2i-0000"),
        ):
            instance.report_runless_asset_event(event)
        read = read_records(project)
        assert read.drops() == asked.drops()
        assert read.latest("t2i/topics", None) == asked.latest("t2i/topics", None)
        assert read.latest("packs/sft", None).fingerprint == "second"
        assert all_statuses(project, read) == all_statuses(project, asked) != before
        assert {one.state for one in all_statuses(project, read)} == {"fresh", "failed", "stale", "missing"}


def test_a_wiped_asset_is_left_to_dagster(project):
    with open_instance(project) as instance:
        instance.wipe_assets([asset_key("t2i/scored")])
    assert read_records(project) is None
    states = {one.asset: one.state for one in Workspace(project.home, project.recipe).statuses()}
    assert (states["t2i/scored"], states["t2i/filtered"]) == ("missing", "fresh")


@pytest.mark.parametrize(
    ("file", "content"),
    [("dagster.yaml", "storage: {sqlite: {base_dir: /elsewhere}}"), ("history/runs/index.db", "damaged")],
)
def test_other_storage_is_left_to_dagster(project, file, content):
    assert read_records(project) is not None
    for path in Path(project.home, "dagster").glob(f"{file}*"):
        path.write_text(content)
    assert read_records(project) is None


def test_drops_that_another_dagster_discovered_count(project):
    with open_instance(project) as instance:
        instance.delete_dynamic_partition("t2i_drops", "t2i-0001")
    assert Workspace(project.home, project.recipe).drops()["t2i"] == ["t2i-0000", "t2i-0001"]


def test_status_loads_no_dagster(project):
    Workspace(project.home, project.recipe).keep_recipe()
    code = (
        "import sys; from nextscale.pipelines.cli.main import main; main(); print('dagster' in sys.modules)"
    )
    command = [sys.executable, "-c", code, "status", "--home", project.home]
    lines = subprocess.run(command, capture_output=True, text=True, check=True).stdout.splitlines()
    assert any("12 fresh" in line for line in lines)
    assert lines[-1] == "False"
