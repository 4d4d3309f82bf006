"""Two recipes in a user's Dagster project: no name is shared, and the user's own definitions stay theirs."""

from __future__ import annotations

import os
import runpy
from collections import Counter
from pathlib import Path

import dagster as dg
import pytest

import nextscale
from nextscale.pipelines.bring_up_to_date import run_config

EXAMPLE = Path(__file__).parents[2] / "examples/dagster_project"
DROP = "t2i-0000"
FIRST_STAGES = [dg.AssetKey(["large", "t2i", stage]) for stage in ("scored", "filtered")]


@pytest.fixture
def example(tmp_path, monkeypatch):
    monkeypatch.setenv("EXAMPLE_HOMES", str(tmp_path / "homes"))
    return runpy.run_path(str(EXAMPLE / "definitions.py"))


@pytest.fixture
def instance(tmp_path):
    (folder := tmp_path / "dagster").mkdir()
    with dg.DagsterInstance.local_temp(str(folder), {"telemetry": {"enabled": False}}) as instance:
        yield instance


def names_in(defs):
    """Everything that must be unique in a deployment, by kind."""
    graph, jobs = defs.resolve_asset_graph(), [defs.resolve_job_def(job.name) for job in defs.jobs]
    specs, ops = defs.resolve_all_asset_specs(), [op for job in jobs for op in job.graph.iterate_op_defs()]
    dimensions = [getattr(one.partitions_def, "partitions_defs", None) for one in specs]
    partitions = [spec.partitions_def for spec in specs]
    partitions += [one.partitions_def for some in dimensions for one in some or ()]
    return {
        "assets": graph.get_all_asset_keys(),
        "checks": set(graph.asset_check_keys),
        "groups": {spec.group_name for spec in specs},
        "partitions": {one.name for one in partitions if isinstance(one, dg.DynamicPartitionsDefinition)},
        "jobs": {job.name for job in jobs},
        "ops": {op.name for op in ops},
        "pools": {op.pool for op in ops if op.pool},
        "limits": {job.tags["nextscale/alone"] for job in jobs if job.tags},
        "automation": {one.name for one in (*defs.sensors, *defs.schedules)},
        "metadata": set(defs.metadata),
    }


@pytest.mark.integration
def test_prefixes_keep_every_name_apart(tmp_path):
    project = nextscale.Project(EXAMPLE / "small.yaml", home=tmp_path / "home")
    plain, prefixed = (names_in(project.definitions(prefix)) for prefix in ((), ["team", "cats"]))
    assert [kind for kind in plain if not plain[kind] or plain[kind] & prefixed[kind]] == []
    assert {key.with_prefix(["team", "cats"]) for key in plain["assets"]} == prefixed["assets"]
    specs = project.definitions("cats").resolve_all_asset_specs()
    assert {dep.asset_key.path[0] for spec in specs for dep in spec.deps} == {"cats"}
    assert "curate_t2i" in plain["jobs"]
    assert "team_cats_curate_t2i" in prefixed["jobs"]
    assert not (tmp_path / "home").exists(), "loading writes nothing"


@pytest.mark.integration
def test_without_prefixes_two_recipes_collide(example):
    merged = dg.Definitions.merge(*(project.definitions() for project in example["PROJECTS"].values()))
    with pytest.raises(dg.DagsterInvalidDefinitionError, match="Duplicate"):
        dg.Definitions.validate_loadable(merged)


@pytest.mark.integration
def test_pools_can_be_shared(example):
    defs = example["PROJECTS"]["small"].definitions("a/b", pools={"gpu": "h100"})
    assert {asset.op.pool for asset in defs.assets if hasattr(asset, "op")} == {"h100", "a_b_cores"}


@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        ({"key_prefix": "my cats"}, "key_prefix: 'my cats' is not a valid name"),
        ({"key_prefix": "cats/"}, "key_prefix: '' is not a valid name"),
        ({"pools": {"cpu": "mine"}}, "pools: there is no pool 'cpu'. Use cores or gpu"),
    ],
)
def test_wrong_names_are_refused(example, arguments, message):
    with pytest.raises(nextscale.UserError, match=message):
        example["PROJECTS"]["small"].definitions(**arguments)


def test_only_the_definitions_of_a_whole_code_location_have_an_executor():
    from nextscale.pipelines import code_location, definitions

    assert definitions.defs.executor is None
    assert code_location.defs.executor.name == "in_process"


class Refusing(dg.IOManager):
    def handle_output(self, context, obj):
        raise AssertionError("a user's IO manager was given our output")

    def load_input(self, context):
        raise AssertionError("a user's IO manager was asked for our input")


def test_the_example_runs(example, instance, ray_session):
    defs = dg.Definitions.merge(example["defs"], dg.Definitions(resources={"io_manager": Refusing()}))
    dg.Definitions.validate_loadable(defs)
    executors = {
        name: defs.resolve_job_def(name).executor_def.name for name in ("report", "small_curate_t2i")
    }
    assert executors == {"report": "two_at_a_time", "small_curate_t2i": "in_process"}

    # One recipe as the launchpad and the schedule run it, the other as the sensor and "Materialize" do.
    update = defs.resolve_job_def("small_bring_up_to_date")
    assert update.execute_in_process(run_config("+t2i/filtered"), instance).success
    assert instance.get_dynamic_partitions("large_t2i_drops") == []
    defs.resolve_sensor_def("large_discover")(dg.build_sensor_context(instance))
    curate = defs.resolve_job_def("large_curate_t2i")
    assert curate.execute_in_process(
        instance=instance, partition_key=DROP, asset_selection=FIRST_STAGES
    ).success

    (made,) = (
        defs.resolve_job_def("report")
        .execute_in_process(instance=instance)
        .get_asset_materialization_events()
    )
    for name, project in example["PROJECTS"].items():
        last = instance.get_latest_materialization_event(dg.AssetKey([name, "t2i", "filtered"]))
        metadata = last.asset_materialization.metadata
        assert made.materialization.metadata[name].value == metadata["kept"].value > 0
        assert metadata["path"].value.startswith(project.home)
        assert "current pictures" not in metadata, "they are on pages that this Dagster does not have"
        assert "](data:image/" in metadata["picture: funnel"].value
    assert {key.path[0] for key in instance.all_asset_keys()} == {"small", "large", "kept_images"}

    update.execute_in_process(run_config("+t2i/filtered"), instance)
    runs = Counter(run.job_name for run in instance.get_runs())
    assert (runs["small_bring_up_to_date"], runs["small_curate_t2i"]) == (2, 1), "nothing was stale"


def job_of_example(name):
    mine = dg.Definitions(jobs=[dg.define_asset_job("mine", FIRST_STAGES)])
    defs = runpy.run_path(str(EXAMPLE / "definitions.py"))["defs"]
    return dg.Definitions.merge(defs, mine).resolve_job_def(name)


@pytest.mark.chaos
def test_the_example_runs_with_its_executors(example, instance):
    def launch(name, **more):
        here = Path(__file__)
        job = dg.build_reconstructable_job(here.stem, "job_of_example", (name,), None, str(here.parent))
        with dg.execute_job(job, instance, raise_on_error=True, **more) as result:
            assert result.success
            return {event.pid for event in result.all_events if event.is_step_success}

    config = run_config("+t2i/filtered").to_config_dict()
    assert launch("small_bring_up_to_date", run_config=config) == {os.getpid()}
    example["defs"].resolve_sensor_def("large_discover")(dg.build_sensor_context(instance))
    steps = launch("mine", tags={"dagster/partition": DROP})
    # The last step checks that the assets are up to date.
    assert len(steps - {os.getpid()}) == len(FIRST_STAGES) + 1, "ours work under the user's executor, too"
    assert os.getpid() not in launch("report")


@pytest.mark.chaos
def test_a_model_trained_in_the_example_generates(example, instance):
    update = example["defs"].resolve_job_def("large_bring_up_to_date")
    assert update.execute_in_process(run_config("+training/pretrain"), instance).success
    (image,) = nextscale.load(example["PROJECTS"]["large"].home).generate("a red circle", seed=0)
    assert image.size == (64, 64)
