"""`nextscale.Project` on a finished home, and in a process that has a state of its own."""

import asyncio
import os
import pickle
import signal
import sys
from multiprocessing import spawn

import numpy as np
import pytest
import torch
import traced_home
from dagster import DagsterExecutionInterruptedError
from torch.utils.data import DataLoader

import nextscale
from nextscale import UserError
from nextscale.infra.outputs.manifest import read_manifest
from nextscale.jobs.common.models.load import load_transformer
from nextscale.pipelines.api import host_process
from nextscale.pipelines.api.host_process import protect_host_process


@pytest.fixture(scope="module")
def project(ray_session, tmp_path_factory):
    home = traced_home.copied(traced_home.build(tmp_path_factory), tmp_path_factory.mktemp("project"))
    return nextscale.Project(home=home)


def test_a_catalogue_has_the_records_of_all_drops(project):
    counts = [read_manifest(folder).counts for folder in project.folders("t2i/scored")]
    statuses = project.catalogue("t2i/scored", ["status"])["status"].to_pylist()
    assert len(counts) > 1
    assert len(statuses) == sum(one.total for one in counts)
    assert statuses.count("kept") == sum(one.kept for one in counts) < len(statuses)


def test_what_is_not_there_says_why(project, tmp_path):
    changed = nextscale.Project(home=project.home, overrides={"curation.t2i.filters.min_side": np.int64(9)})
    with pytest.raises(UserError, match=r"not finished for this recipe. Build it with run\('t2i/filtered'\)"):
        changed.catalogue("t2i/filtered")
    with pytest.raises(UserError, match="Did you mean 't2i/filtered'"):
        project.catalogue("t2i/filterd")
    with pytest.raises(UserError, match="min_sid"):
        nextscale.Project("demo", tmp_path / "new", {"curation.t2i.filters.min_sid": 1})
    with pytest.raises(UserError, match="nothing has been run in this home yet"):
        nextscale.Project("demo", tmp_path / "new").status()
    assert not (tmp_path / "new").exists()


@pytest.mark.integration
def test_a_reward_that_does_not_import_ends_the_run_before_any_stage(tmp_path, monkeypatch):
    monkeypatch.setenv("XDG_STATE_HOME", str(tmp_path / "state"))
    (tmp_path / "mine.py").write_text("\nimport not_installed\ndef f(images, prompts): ...")
    overrides = {"reinforcement.rewards.mine.target": f"{tmp_path}/mine.py:f"}
    with pytest.raises(UserError, match=r"mine\.py:2: cannot load mine\.py:f: ModuleNotFoundError"):
        nextscale.Project("demo", tmp_path / "home", overrides).run("training/rl")
    assert not (tmp_path / "home/curated").exists()


def test_workers_deliver_every_pack_once_and_the_home_s_model_reads_them(project):
    packs = project.packs("second")

    def ids(some):
        return [[document.sample_id for document in pack.documents] for pack in some]

    loaded = [pack for pair in DataLoader(packs, batch_size=2, num_workers=2) for pack in pair]
    assert len(loaded) == len(packs) > 2
    assert ids(loaded) == ids(packs) == ids(pickle.loads(pickle.dumps(packs)))  # as spawned workers get it
    assert ids(project.packs("second", held_out=True))[0] not in ids(packs)
    assert torch.equal(loaded[-1].batch.targets_T, packs[-1].batch.targets_T)
    assert load_transformer(*project.folders("training/second"))(loaded[0].batch).loss_sum > 0


def test_a_run_neither_minds_nor_changes_the_state_of_its_process(monkeypatch):
    monkeypatch.setenv("PYTHONWARNINGS", "error")
    monkeypatch.setattr(sys.modules["__main__"], "__file__", "unguarded.py", raising=False)

    def state():
        main = spawn.get_preparation_data("worker").keys()
        return dict(os.environ), signal.getsignal(signal.SIGTERM), torch.get_rng_state().tolist(), main

    async def cell():
        before, loop = state(), asyncio.get_running_loop()
        with torch.no_grad(), protect_host_process():
            assert asyncio.run(asyncio.sleep(0, "ran")) == "ran"
            assert torch.randn(1, requires_grad=True).sum().requires_grad
            assert "PYTHONWARNINGS" not in os.environ
            assert not any(key.startswith("init_main") for key in spawn.get_preparation_data("worker"))
            signal.signal(signal.SIGTERM, lambda *_: None)
        assert state() == before
        await asyncio.sleep(0)
        assert asyncio.get_running_loop() is loop

    asyncio.run(cell())


def test_an_interrupt_is_python_s_own(monkeypatch):
    monkeypatch.setattr(host_process, "own_ray", lambda: None)  # other tests share this process's Ray
    with pytest.raises(KeyboardInterrupt), protect_host_process():
        raise DagsterExecutionInterruptedError
