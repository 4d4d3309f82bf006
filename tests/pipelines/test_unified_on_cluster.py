"""The recipe `unified` through a job server, from four folders to a GRPO model, on a cluster of CPUs."""

import pytest
from tests.pipelines.test_unified import call
from tests.ray_clusters import loopback_cluster
from tests.unified_inputs import as_options, name_sources, shrink_captioned_steps, write_unified_inputs

import nextscale
from nextscale.infra.launching.job_server import connect

pytestmark = pytest.mark.chaos


def test_the_whole_recipe_runs_through_a_job_server_whose_head_offers_no_cores(forked_python, tmp_path):
    overrides = write_unified_inputs(tmp_path) | shrink_captioned_steps(tmp_path) | name_sources(tmp_path)
    home = tmp_path / "home"
    with loopback_cluster(forked_python, cpus=0) as cluster:
        cluster.add_node(cpus=2)
        command = [
            "run",
            "--recipe=unified",
            *as_options(overrides),
            *(f"--set={x}" for x in cluster.settings),
        ]
        done = call(home, *command)
        assert done.returncode == 0, done.stderr
        jobs = connect(cluster.url).list_jobs()
    for name in ("tokens-video", "training-pretrain-small", "training-pretrain-large", "training-rl"):
        assert any((job.submission_id or "").startswith(name) and job.status == "SUCCEEDED" for job in jobs)
    project = nextscale.Project(home=home)
    assert {one.state for one in project.status()} == {"fresh"}
    values = {one["key"]: one["value"] for one in project.recipe("curation")}
    assert values["curation.t2i.main_subject.max_images"] is None
    # The home has its fit, so the same command needs no cluster to find that nothing is left to do.
    assert call(home, *command).returncode == 0
    assert len(nextscale.load(str(home)).generate("roses photo")) == 1
