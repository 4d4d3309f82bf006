"""Everything that is ready runs at the same time, and gives the same bytes as one run after another."""

import os
import random
import shutil
import signal
import threading
from collections import Counter
from dataclasses import replace
from pathlib import Path

import dagster as dg
import pyarrow.parquet as pq
import pytest
from dagster._core.execution.backfill import PartitionBackfill
from small_project import small_recipe
from tests.shipped_recipes import ALL_FAMILIES
from tests.waiting import DEADLINE_SECONDS, wait_for_exit, wait_for_thread, wait_until

from nextscale.assets.checks import Published
from nextscale.assets.execution.build import asset_key, build_assets
from nextscale.assets.execution.check_results import run_checks
from nextscale.assets.execution.pools import ensure_limits, fit_limits_to_launcher, has_raised_gpu_limit
from nextscale.assets.execution.request_limits import lock_services
from nextscale.assets.execution.run_slots import count_run_slots
from nextscale.assets.execution.sources import report_drops
from nextscale.assets.graph import job_assets
from nextscale.assets.home.locate import Locator, find_drops
from nextscale.assets.home.project import Project
from nextscale.assets.home.running_jobs import find_running_jobs
from nextscale.assets.partitions import FAMILIES, partition_keys
from nextscale.assets.planner.plan import materialize_stale
from nextscale.assets.planner.run_graph import RunGraph, group_by_partitioning, group_into_chains
from nextscale.infra.errors import UserError
from nextscale.infra.job import JobSpec
from nextscale.infra.launching.launch import InProcessLauncher
from nextscale.infra.outputs.catalogue import CATALOGUE
from nextscale.infra.reporter import SilentReporter
from nextscale.infra.system.turns import waiting
from nextscale.jobs.common.vlm.settings import OpenAiEndpoint, SourceText
from nextscale.pipelines.api.build import run_request
from nextscale.pipelines.project import load_recipe
from nextscale.pipelines.workspace.home import Workspace
from nextscale.pipelines.workspace.run_request import RunRequest

TINY = ["sources.t2i.count=24", "sources.t2i.shard_records=8", "sources.t2i.drop_shards=1"]
DROPS = {family: [f"{family}-{number:04}" for number in range(3)] for family in FAMILIES}


def read_files(folder):
    return {one.relative_to(folder): one.read_bytes() for one in Path(folder).rglob("*") if one.is_file()}


def plan_demo(tmp_path, in_chains=True):
    project = Project(
        load_recipe(ALL_FAMILIES, ["curation.t2i.topics.by=caption", "stages.continued.select={}"]),
        str(tmp_path),
    )
    assets, locator = job_assets(project.recipe), Locator(project, DROPS)
    groups = group_into_chains(assets, assets) if in_chains else group_by_partitioning(assets)
    return assets, locator, RunGraph(groups, {one.key: one for one in assets}, DROPS, locator)


@pytest.mark.parametrize("seed", range(4))
def test_in_any_order_every_output_is_built_once_and_after_its_inputs(tmp_path, seed):
    assets, locator, graph = plan_demo(tmp_path, in_chains=seed > 0)
    ready, built, generator = [], [], random.Random(seed)
    while ready := [*ready, *iter(graph.pop_ready, None)]:
        run = ready.pop(generator.randrange(len(ready)))
        for asset in run.assets:
            assert {(one.key, part) for one, part in locator.read_by(asset, run.partition)} <= set(built)
            built.append((asset.key, run.partition))
        graph.finish(run)
    assert Counter(built) == {
        (one.key, part): 1
        for one in assets
        for part in partition_keys(one.partitioning, one.levels, DROPS[one.family])
    }


def test_a_slow_drop_holds_up_only_what_depends_on_it(tmp_path):
    _, _, graph = plan_demo(tmp_path)
    built = set()
    for run in iter(graph.pop_ready, None):
        if run.partition != "t2i-0001":
            built |= {(asset.key, run.partition) for asset in run.assets}
            graph.finish(run)
    assert {
        ("t2i/captioned", "t2i-0000"),
        ("t2i/balanced", "t2i-0002"),
        ("edit/scored", "edit-0002"),
    } <= built
    assert ("t2i/deduplicated", "t2i-0002") not in built


def test_drops_that_overlap_give_the_same_bytes(request, curated, tmp_path, instance, monkeypatch):
    monkeypatch.setenv("NEXTSCALE_MAX_RUNS", "4")
    request.addfinalizer((stdout := os.fdopen(os.dup(1), "w")).close)
    both_started, run = threading.Barrier(2), InProcessLauncher.run

    def run_together(self, job, spec, report):
        if spec.asset == "t2i/scored":
            assert os.path.sameopenfile(1, stdout.fileno())
            with waiting():
                both_started.wait(DEADLINE_SECONDS)
        return run(self, job, spec, report)

    monkeypatch.setattr(InProcessLauncher, "run", run_together)
    results = materialize_stale(replace(curated[0], home=str(tmp_path / "home")), instance, "t2i/*")
    found, expected = (
        {(one.asset, one.partition): read_files(one.folder) for one in some} for some in (results, curated[2])
    )
    assert found == expected
    assert all(one.is_success for one in instance.get_runs())


def test_a_cluster_filters_a_large_drop_on_a_worker(curated, tmp_path, instance, monkeypatch):
    shutil.copytree(
        curated[0].home, home := tmp_path / "home", ignore=shutil.ignore_patterns("filtered", "dagster")
    )
    monkeypatch.setenv("RAY_ADDRESS", "auto")  # Ray is connected already.
    fail_jobs(monkeypatch, lambda _: True)  # This affects only the jobs in this process.
    project = replace(curated[0], home=str(home))
    with pytest.raises(UserError, match="the store is gone"):
        list(materialize_stale(project, instance, "t2i/filtered"))
    monkeypatch.setattr("nextscale.assets.execution.run_slots.MIN_RECORDS_ON_WORKER", 60)
    results = list(materialize_stale(project, instance, "t2i/filtered"))
    assert len(results) == 2
    for one in results:
        assert read_files(one.folder) == read_files(one.folder.replace(project.home, curated[0].home))


def test_a_cluster_builds_and_checks_large_drops_on_workers(curated, tmp_path, instance, monkeypatch):
    monkeypatch.setenv("RAY_ADDRESS", "auto")
    monkeypatch.setattr("nextscale.assets.execution.run_slots.MIN_RECORDS_ON_WORKER", 1)
    fail_jobs(monkeypatch, lambda spec: spec.asset != "t2i/deduplicated")
    monkeypatch.delattr(Published, "catalogue")  # No check can read a catalogue in this process.
    project = replace(curated[0], home=str(tmp_path / "home"))
    results = list(materialize_stale(project, instance, "t2i/*"))
    found, expected = (
        {(one.asset, one.partition): read_files(one.folder) for one in some} for some in (results, curated[2])
    )
    assert found == expected
    place = Locator(project, find_drops(project, instance)).place("t2i/topics", "t2i-0000")
    catalogue = Path(place.folder, CATALOGUE)
    pq.write_table(pq.read_table(catalogue).slice(1), catalogue)
    failed = [
        check.name for check, verdict in run_checks(place, place.manifest, project) if not verdict.passed
    ]
    assert failed == ["conservation"]


WAITING_PLUGIN = """
import os, time

def score(images):
    while not os.path.exists({flag!r}):
        time.sleep(0.05)
    return [0.0] * len(images)
"""


def test_a_job_on_a_worker_reports_its_progress_before_it_ends(ray_session, tmp_path, instance, monkeypatch):
    class Watch(SilentReporter):
        def progress(self, done, total, unit):
            if unit == "records" and done < total:
                flag.touch()

    flag, plugin = tmp_path / "seen", tmp_path / "waiting.py"
    plugin.write_text(WAITING_PLUGIN.format(flag=str(flag)))
    monkeypatch.setenv("RAY_ADDRESS", "auto")
    monkeypatch.setattr("nextscale.assets.execution.run_slots.MIN_RECORDS_ON_WORKER", 1)
    fail_jobs(monkeypatch, lambda _: True)
    score = f"curation.t2i.scores.waits={{target: '{plugin}:score', max: 1, timeout: {DEADLINE_SECONDS}}}"
    recipe = small_recipe("sources.t2i.count=8", score)
    project = Project(recipe, str(tmp_path / "home"), watch=lambda *_: Watch())
    *_, last = materialize_stale(project, instance, "+t2i/score_waits")
    assert (last.asset, last.counts.kept) == ("t2i/score_waits", 8)
    assert not any(Path(project.home, "cache/reports").iterdir())


def fail_jobs(monkeypatch, is_failing):
    run = InProcessLauncher.run

    def run_or_fail(self, job, spec, report):
        if is_failing(spec):
            raise UserError("the store is gone", spec.partition)
        return run(self, job, spec, report)

    monkeypatch.setattr(InProcessLauncher, "run", run_or_fail)


@pytest.mark.parametrize("runs", ["1", "3"])
def test_the_drops_that_do_not_need_a_failed_drop_finish(ray_session, tmp_path, instance, monkeypatch, runs):
    monkeypatch.setenv("NEXTSCALE_MAX_RUNS", runs)
    fail_jobs(monkeypatch, lambda spec: (spec.asset, spec.partition) == ("t2i/filtered", "t2i-0001"))
    failed, results = [], []
    project = Project(small_recipe(*TINY), str(tmp_path), on_failure=lambda *one: failed.append(one[:2]))
    with pytest.raises(UserError, match="t2i-0001: the store is gone"):
        results.extend(materialize_stale(project, instance, "+t2i/deduplicated"))
    assert failed == [("t2i/filtered", "t2i-0001")]
    last = {result.partition: result.asset for result in results}
    assert last == {"t2i-0000": "t2i/deduplicated", "t2i-0001": "t2i/scored", "t2i-0002": "t2i/balanced"}
    assert len({(one.asset, one.partition) for one in results}) == len(results)


def test_a_stage_that_keeps_failing_is_given_up_and_the_summary_names_its_drops(tmp_path, monkeypatch, capfd):
    monkeypatch.setenv("NEXTSCALE_MAX_RUNS", "1")
    fail_jobs(monkeypatch, lambda _: True)
    with pytest.raises(UserError, match="t2i-0000: the store is gone"):
        run_request(
            Workspace(str(tmp_path), small_recipe(*TINY, "sources.t2i.count=80")),
            RunRequest(select="t2i/scored"),
        )
    names = ", ".join(f"t2i/scored [{drop}]" for drop in DROPS["t2i"])
    assert f"failed: {names}" in capfd.readouterr().err.splitlines()


def test_two_drops_are_scored_at_once_and_an_interrupt_ends_both(
    ray_session, tmp_path, instance, monkeypatch
):
    monkeypatch.setenv("NEXTSCALE_MAX_RUNS", "2")
    (plugin := tmp_path / "slow.py").write_text(
        "import os, signal\ndef score(images):\n"
        f"    open(f'{tmp_path}/{{os.getpid()}}.pid', 'w')\n    signal.pause()\n"
    )
    recipe = small_recipe(*TINY, f"curation.t2i.scores.slow={{target: '{plugin}:score', max: 1}}")
    project, shown = Project(recipe, str(tmp_path / "home")), []

    def interrupt():
        try:
            wait_until(lambda: len(list(tmp_path.glob("*.pid"))) == 2, "two drops to be scored")
            shown.extend(find_running_jobs(project.home))
        finally:
            os.kill(os.getpid(), signal.SIGINT)

    threading.Thread(target=interrupt, daemon=True).start()
    with pytest.raises(KeyboardInterrupt):
        list(materialize_stale(project, instance, "+t2i/filtered"))
    assert {(job.asset, job.partition) for job in shown} == {
        ("t2i/score_slow", drop) for drop in DROPS["t2i"][:2]
    }
    assert [run.status.value for run in instance.get_runs()] == ["CANCELED"] * 2
    wait_for_exit([int(one.stem) for one in tmp_path.glob("*.pid")], "the plug-ins")


def test_a_drop_that_a_backfill_starts_too_early_gets_the_drop_before_it(curated, tmp_path, instance):
    project = replace(curated[0], home=str(tmp_path / "home"))
    drops, assets = report_drops(project, instance, ["t2i"])["t2i"], build_assets(project)
    expected = [one for one in curated[2] if one.asset != "t2i/captioned"]
    keys, graph = (
        list({asset_key(one.asset) for one in expected}),
        dg.Definitions(assets).resolve_asset_graph(),
    )

    def backfill_last_drop(name, partitions):
        instance.add_backfill(
            PartitionBackfill.from_asset_partitions(
                name, graph, partitions, keys, 0.0, {}, instance, False, None, None, None
            )
        )
        options = {"partition_key": drops[-1], "tags": {"dagster/backfill": name}, "raise_on_error": False}
        return dg.materialize(assets, selection=keys, instance=instance, **options).success

    assert not backfill_last_drop("alone", drops[-1:])
    tags = {"dagster/backfill": "failed", "dagster/partition": drops[0]}
    instance.add_run(
        dg.DagsterRun("job", status=dg.DagsterRunStatus.FAILURE, asset_selection=set(keys), tags=tags)
    )
    assert not backfill_last_drop("failed", drops)
    assert backfill_last_drop("all", drops)
    for one in expected:
        assert read_files(one.folder.replace(curated[0].home, project.home)) == read_files(one.folder)


def test_the_pools_allow_several_runs_only_on_a_cluster(tmp_path, instance, monkeypatch):
    def fit_limits(launcher):
        ensure_limits(instance)
        fit_limits_to_launcher(instance, Project(small_recipe(f"launcher={launcher}"), str(tmp_path)))
        return {pool.name: pool.limit for pool in instance.event_log_storage.get_pool_limits()}

    monkeypatch.setenv("NEXTSCALE_MAX_RUNS", "5")
    assert fit_limits("in_process") == {"cores": 1, "gpu": 1}
    assert fit_limits("ray_jobs") == {"cores": 5, "gpu": 5}
    assert has_raised_gpu_limit(instance)
    instance.event_log_storage.set_concurrency_slots("gpu", 2)
    assert not has_raised_gpu_limit(instance)
    assert fit_limits("in_process") == {"cores": 1, "gpu": 2}


def test_drops_that_need_one_service_start_one_by_one_and_in_order(
    ray_session, tmp_path, instance, monkeypatch
):
    monkeypatch.setenv("NEXTSCALE_MAX_RUNS", "3")
    monkeypatch.setattr("nextscale.assets.planner.ready_runs.find_services", lambda *_: {"a server"})
    started = []
    fail_jobs(
        monkeypatch, lambda spec: started.append((spec.partition, len(find_running_jobs(str(tmp_path)))))
    )
    list(materialize_stale(Project(small_recipe(*TINY), str(tmp_path)), instance, "t2i/scored"))
    assert started == [(drop, 1) for drop in DROPS["t2i"]]


def name_server(url):
    return "t2i/captioned", OpenAiEndpoint(model="m", base_url=url)


@pytest.mark.parametrize(
    ("first", "second", "waits"),
    [
        (name_server("http://127.0.0.1:1/v1"), name_server("http://me:secret@127.0.0.1:1/v1/"), True),
        (name_server("http://127.0.0.1:1/v1"), name_server("http://127.0.0.1:2/v1"), False),
        (("t2i/fetched", SourceText()), ("edit/fetched", SourceText()), True),
        (("t2i/captioned", SourceText()), ("t2i/captioned", SourceText()), False),
    ],
)
def test_jobs_take_turns_with_a_server_or_the_websites(tmp_path, first, second, waits):
    lines = []

    def lock(asset, settings):
        spec = JobSpec(asset=asset, partition="drop", fingerprint="f", output="o", settings=settings)
        return lock_services(spec, tmp_path, lines.append)

    def run_second():
        with lock(*second):
            lines.append("sending")

    with lock(*first):
        (thread := threading.Thread(target=run_second)).start()
        wait_until(lambda: lines, "the second job")
        assert ("sending" not in lines) == waits
    wait_for_thread(thread, "the second job")
    assert lines[-1] == "sending"
    assert "secret" not in lines[0]


@pytest.mark.parametrize("text", ["0", "-1", "many", "2.5", "201"])
def test_a_wrong_number_of_runs_is_one_clear_line(tmp_path, monkeypatch, text):
    monkeypatch.setenv("NEXTSCALE_MAX_RUNS", text)
    with pytest.raises(UserError, match=r"NEXTSCALE_MAX_RUNS: .{3,45} is not a whole number from 1 to 200"):
        count_run_slots(Project(small_recipe(), str(tmp_path)))
