"""`nextscale.Project` with a home on S3, and through a cluster's job server."""

import subprocess

import pytest
from tests.examples_installed import PACKAGE
from tests.forked_workers import warm_python
from tests.infra.launching.test_launch import ray_jobs as ray_jobs
from tests.waiting import DEADLINE_SECONDS
from torch.utils.data import DataLoader

import nextscale

pytestmark = pytest.mark.chaos

RECIPE = PACKAGE.parent / "notebook" / "recipe.yaml"
SMALL = {"sources.t2i.count": 12, "replay": None, "curation.t2i.scores.wide.target": "mine.py:wide"}


@pytest.fixture(autouse=True)
def mine(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    (tmp_path / "mine.py").write_text("def wide(images): return [image.width for image in images]")


def test_a_run_through_a_job_server(ray_jobs, tmp_path):
    project = nextscale.Project(RECIPE, "home", SMALL | {"launcher": "ray_jobs", "ray_address": ray_jobs})
    assert not any(one.reused for one in project.run("t2i/score_wide").outputs)
    assert project.catalogue("t2i/score_wide")["wide"].to_pylist() == [64] * 12


def test_packs_on_s3_reach_the_workers_of_a_loader(s3_root):
    arguments = (str(RECIPE), f"{s3_root}/home", SMALL)
    # In another process: the Ray of this one was started without the credentials.
    program = f"import nextscale; nextscale.Project(*{arguments!r}).run('packs/finetune')"
    subprocess.run([warm_python(), "-c", program], check=True)
    packs = nextscale.Project(*arguments).packs("finetune")
    first = [document.sample_id for document in packs[0].documents]  # so this process has a connection
    loader = DataLoader(packs, batch_size=None, num_workers=1, timeout=DEADLINE_SECONDS)
    assert [document.sample_id for document in next(iter(loader)).documents] == first
