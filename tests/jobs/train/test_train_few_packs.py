"""A training whose data fills fewer packs than it has workers says so, and still finishes."""

import pytest
from tests.infra.launching.test_launch import Recorder
from tests.jobs.support import TINY_MODEL
from tests.jobs.train.conftest import write_packs

from nextscale.jobs.train.run import run


@pytest.mark.parametrize("workers", [1, pytest.param(3, marks=pytest.mark.chaos)])
def test_one_pack_is_enough_for_any_number_of_workers(make_spec, tmp_path, request, workers):
    if workers > 1:
        request.getfixturevalue("ray_session")
    spec = make_spec("few", model=TINY_MODEL, steps=2, workers=workers, packs_per_step=3)
    packs = write_packs(tmp_path / "packs", [1], held_out=1)
    run(spec.model_copy(update={"inputs": spec.inputs | {"packs/first": [packs]}}), report := Recorder())
    warnings = [call[1] for call in report.calls if call[0] == "log" and "fewer packs (1)" in call[1]]
    assert len(warnings) == (workers > 1)
    assert ("progress", 2, 2, "steps") in report.calls


@pytest.mark.integration
def test_a_worker_ignores_the_rank_that_mpirun_gave_the_command(make_spec, monkeypatch):
    monkeypatch.setenv("OMPI_COMM_WORLD_LOCAL_RANK", "1")
    assert run(make_spec("mpi", model=TINY_MODEL, steps=1, workers=1), Recorder()).counts.kept
