"""The assets, groups, checks, Dagster jobs and run configuration of release 0.1.0 still work."""

import json
from pathlib import Path

import dagster as dg
import pyarrow as pa
import pyarrow.parquet as pq
import pytest

from nextscale.assets.checks import Published, Verdict
from nextscale.assets.compat.old_checks import old_check_results, old_check_specs
from nextscale.assets.graph import job_assets
from nextscale.assets.home.project import Project
from nextscale.infra.outputs.catalogue import CATALOGUE, Counts
from nextscale.infra.outputs.manifest import Manifest
from nextscale.jobs.common.recipe import read_recipe
from nextscale.pipelines.definitions import build_definitions

OLD = Path(__file__).with_name("recipes-0.1.0")
NAMES = json.loads((OLD / "dagster-names.json").read_text())

pytestmark = pytest.mark.filterwarnings("ignore:.*'demo' is now called")


def recipe(name="everything"):
    return read_recipe(str(OLD / f"{name}-stored.yaml"))


def names_in(definitions):
    repository = definitions.get_repository_def()
    found = {"automation": {one.name for one in (*repository.sensor_defs, *repository.schedule_defs)}}
    for node in repository.asset_graph.asset_nodes:
        found[f"asset {node.key.to_user_string()} in {node.group_name}"] = {
            key.name for key in node.check_keys
        }
    for job in repository.get_all_jobs():
        found[f"job {job.name}"] = {key.to_user_string() for key in job.asset_layer.executable_asset_keys}
    return found


@pytest.mark.parametrize("name", NAMES)
def test_every_name_is_still_there(name, tmp_path, recwarn):
    project = Project(recipe(name), str(tmp_path))
    recwarn.clear()
    now = names_in(build_definitions(lambda: project))
    assert not [warning for warning in recwarn if "train_and_evaluate" in str(warning.message)]
    assert NAMES[name].keys() - now.keys() == set()
    assert {what: gone for what, then in NAMES[name].items() if (gone := set(then.split()) - now[what])} == {}
    assert now["job train_and_evaluate"] == set(NAMES[name]["job train_and_evaluate"].split())


def test_the_executor_takes_the_configuration_of_dagsters_own(tmp_path):
    config = {"retries": {"disabled": {}}, "step_dependency_config": {"require_upstream_step_success": False}}
    job = build_definitions(lambda: Project(recipe("folder"), str(tmp_path))).resolve_job_def(
        "train_and_evaluate"
    )
    assert dg.validate_run_config(job, {"execution": {"config": config}})
    with pytest.raises(dg.DagsterInvalidConfigError):
        dg.validate_run_config(job, {"execution": {"config": {"retry": {}}}})


def test_an_old_check_fails_if_any_of_its_successors_does():
    replaced = [asset for asset in job_assets(recipe()) if old_check_specs(asset.key, dg.AssetKey("any"))]
    assert len(replaced) == 5
    for asset in replaced:
        (spec,) = old_check_specs(asset.key, dg.AssetKey("any"))
        for failing in (None, *asset.checks):
            verdicts = [(check, Verdict(check is not failing, check.name)) for check in asset.checks]
            (result,) = old_check_results(asset.key, verdicts)
            assert result.check_name == spec.name
            assert result.passed == (failing is None or failing.name not in spec.description)


@pytest.mark.parametrize(("similarity", "passed"), [(0.7, True), (0.1, False)])
def test_an_old_check_judges_the_published_files(similarity, passed, tmp_path):
    asset = next(asset for asset in job_assets(recipe()) if asset.key == "subject/candidates")
    pair = {"source": "a+b", "status": "kept", "reference": "a", "target": "b", "similarity": similarity}
    (tmp_path / CATALOGUE).parent.mkdir()
    pq.write_table(pa.Table.from_pylist([pair]), tmp_path / CATALOGUE)
    manifest = Manifest(asset=asset.key, partition=None, fingerprint="f", files=(), counts=Counts())
    output = Published(str(tmp_path), manifest, {}, asset.settings(recipe(), None))
    checks = [check for check in asset.checks if check.name in ("thresholds_hold", "pairs_per_picture")]
    (result,) = old_check_results(asset.key, [(check, check.run(output)) for check in checks])
    assert (result.check_name, result.passed) == ("similarity_holds", passed)
    assert "use thresholds_hold and pairs_per_picture" in result.description
