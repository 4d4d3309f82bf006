"""Dagster's check `up_to_date` and its sensor, and checks that are run again without a build."""

from __future__ import annotations

import shutil
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import dagster as dg
import pyarrow.parquet as pq
import pytest
from small_project import small_recipe

from nextscale.assets.execution.build import asset_key
from nextscale.assets.execution.sources import report_drops
from nextscale.assets.home.locate import current_drops, locate
from nextscale.assets.home.project import Project
from nextscale.assets.namespace import Namespace
from nextscale.assets.planner.plan import StageResult, materialize_stale, statuses
from nextscale.assets.planner.staleness_check import UP_TO_DATE, update_staleness_checks
from nextscale.infra.config.settings import prepare_dagster_home
from nextscale.infra.outputs.catalogue import CATALOGUE
from nextscale.pipelines import staleness_sensor
from nextscale.pipelines.build_definitions import build_definitions

Home = tuple[Project, dg.DagsterInstance]

SETTING = "curation.t2i.balance.max_share=0.9"
AFFECTED = ["t2i/balanced", "t2i/deduplicated", "t2i/captioned"]


@pytest.fixture
def home(curated: tuple[Project, dg.DagsterInstance, list[StageResult]], tmp_path: Path) -> Iterator[Home]:
    """A copy of the home with two curated drops, with its own history."""
    folder = str(shutil.copytree(curated[0].home, tmp_path / "home"))
    with dg.DagsterInstance.from_config(prepare_dagster_home(folder)) as instance:
        yield Project(small_recipe(), folder), instance


def read_results(
    instance: dg.DagsterInstance, asset: str, check: str = UP_TO_DATE
) -> list[dg.AssetCheckEvaluation]:
    """Return all results of a check, newest first."""
    key = dg.AssetCheckKey(asset_key(asset), check)
    return [one.evaluation for one in instance.event_log_storage.get_asset_check_execution_history(key, 99)]


def execute_checks(
    project: Project, instance: dg.DagsterInstance, asset: str, **options: object
) -> dg.ExecuteInProcessResult:
    """Run all checks of an asset, as *Execute all* in Dagster's UI does."""
    job = build_definitions(lambda: project).resolve_implicit_global_asset_job_def()
    checks = job.asset_layer.asset_graph.get(asset_key(asset)).check_keys
    subset = job.get_subset(asset_selection=set(), asset_check_selection=checks)
    return subset.execute_in_process(instance=instance, raise_on_error=False, **options)


def test_a_changed_setting_warns_until_it_is_taken_back(home: Home) -> None:
    project, instance = home
    changed = replace(project, recipe=small_recipe(SETTING))
    warned = [update_staleness_checks(one, instance) for one in (project, changed, changed, project)]
    assert warned == [[], AFFECTED, AFFECTED, []]
    after, stale, before = read_results(instance, "t2i/balanced")
    assert (before.passed, stale.passed, after.passed) == (True, False, True)
    why = next(one.why for one in statuses(changed, instance) if one.asset == "t2i/balanced")
    assert "max_share" in why
    assert (stale.description, stale.metadata["partitions"].value) == (f"stale: {why}", "2 stale")
    assert (stale.severity, stale.blocking) == (dg.AssetCheckSeverity.WARN, False)
    assert [one.passed for one in read_results(instance, "t2i/topics")] == [True]
    assert read_results(instance, "tokens/t2i") == [], "it was never built"


def test_the_sensor_follows_a_build_and_inspects_only_after_a_change(
    home: Home, monkeypatch: pytest.MonkeyPatch
) -> None:
    project, instance = home
    sensor = staleness_sensor.build_staleness_sensor(lambda: project, project.namespace)

    def tick() -> str:
        return str(sensor(dg.build_sensor_context(instance=instance)).skip_message)

    monkeypatch.setattr(staleness_sensor, "PAUSE_FACTOR", 10**6)
    assert tick() == "no asset is stale"
    project = replace(project, recipe=small_recipe(SETTING))
    assert tick() == "3 not up to date, starting with t2i/balanced"
    list(materialize_stale(project, instance, "t2i/balanced"))
    assert tick() == "3 not up to date, starting with t2i/balanced", "only a new recipe ends the pause"
    monkeypatch.setattr(staleness_sensor, "PAUSE_FACTOR", 0)
    assert tick() == "2 not up to date, starting with t2i/deduplicated"
    (latest,) = instance.fetch_materializations(asset_key("t2i/balanced"), limit=1).records
    assert (
        read_results(instance, "t2i/balanced")[0].target_materialization_data.storage_id == latest.storage_id
    )
    shutil.rmtree(locate(project, current_drops(instance), "t2i/balanced", "t2i-0001").folder)
    assert tick() == "2 not up to date, starting with t2i/deduplicated", "Dagster has no new event"
    monkeypatch.setattr(staleness_sensor, "TRUSTED_SECONDS", 0)
    assert tick() == "3 not up to date, starting with t2i/balanced"


def test_a_new_drop_warns_in_a_deployment_with_a_prefix(home: Home, instance: dg.DagsterInstance) -> None:
    project = replace(home[0], namespace=Namespace(("cats",)))
    list(materialize_stale(project, instance, "t2i/scored"))
    assert update_staleness_checks(project, instance) == []
    grown = replace(project, recipe=small_recipe("sources.t2i.count=180"))
    report_drops(grown, instance, ["t2i"])
    assert update_staleness_checks(grown, instance) == ["cats/t2i/scored"]
    assert "1 missing" in read_results(instance, "cats/t2i/scored")[0].metadata["partitions"].value


def test_checks_run_again_on_every_partition_without_a_build(home: Home) -> None:
    project, instance = home
    result = execute_checks(project, instance, "t2i/filtered")
    assert result.success
    assert result.get_asset_materialization_events() == []
    found = {one.check_name: one for one in result.get_asset_check_evaluations()}
    assert found[UP_TO_DATE].passed
    assert found["conservation"].description == "passed in all 2 finished partitions"
    catalogue = Path(locate(project, current_drops(instance), "t2i/filtered", "t2i-0000").folder, CATALOGUE)
    pq.write_table(pq.read_table(catalogue).slice(1), catalogue)
    assert not execute_checks(project, instance, "t2i/filtered").success
    failure = read_results(instance, "t2i/filtered", "conservation")[0]
    assert failure.description.startswith("failed in 1 of 2 finished partitions; t2i-0000: ")


def test_checking_a_stale_asset_builds_nothing(home: Home) -> None:
    project, instance = replace(home[0], recipe=small_recipe(SETTING)), home[1]
    result = execute_checks(project, instance, "t2i/balanced")
    assert result.success
    assert [(one.check_name, one.passed) for one in result.get_asset_check_evaluations()] == [
        (UP_TO_DATE, False)
    ]
    assert locate(project, current_drops(instance), "t2i/balanced", "t2i-0000").manifest is None
    in_backfill = execute_checks(project, instance, "t2i/balanced", tags={"dagster/backfill": "any"})
    assert in_backfill.get_asset_check_evaluations() == []
