"""Jobs that run at the same time share workers and loaded models."""

import os
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

import pytest
import ray
from ray import cloudpickle
from tests.waiting import wait_for_exit, wait_until

from nextscale.infra.job import Resources
from nextscale.infra.launching.pool_access import call_pool, release_idle_actors
from nextscale.infra.launching.worker_pool import Demand, Shape, WorkerPool
from nextscale.infra.outputs.catalogue import Counts
from nextscale.infra.outputs.manifest import Output, Receipt
from nextscale.infra.reporter import SilentReporter
from nextscale.jobs.common.runtime.loaded_models import keep_loaded
from nextscale.jobs.common.runtime.units import Unit, run_units
from nextscale.jobs.common.training.launching.workers import Team, find_room

cloudpickle.register_pickle_by_value(sys.modules[__name__])


class Scorer:
    """Names its process and its loaded model in each receipt. A unit first reads the FIFO in its payload."""

    def __init__(self):
        self.model = keep_loaded("model", lambda: os.urandom(8).hex())

    def __call__(self, unit):
        if unit.payload:
            Path(f"{unit.payload}.{os.getpid()}").touch()
            Path(unit.payload).read_text()
        metadata = {"model": self.model, "process": os.getpid()}
        return Receipt(unit=unit.name, files=(), counts=Counts(), metadata=metadata)


def count(unit):
    return Receipt(unit=unit.name, files=(), counts=Counts(), metadata={"model": "", "process": 0})


def run_drop(folder, stage, workers=None, payloads=("", ""), work=Scorer):
    units = [Unit(f"u{number}", payload) for number, payload in enumerate(payloads)]
    receipts = run_units(
        Output(str(folder)), units, work, SilentReporter(), Resources(workers=workers, stage=stage)
    )
    return {(one.metadata["process"], one.metadata["model"]) for one in receipts}


def find_pool_actors():
    named = ray.util.list_named_actors(all_namespaces=True)
    return [ray.get_actor(**one) for one in named if one["namespace"] == "nextscale-workers"]


@pytest.fixture
def shared_ray(ray_session, monkeypatch):
    """As if another process had started Ray, such as on a cluster."""
    monkeypatch.setattr("nextscale.infra.launching.local_ray._STARTED", set())
    yield
    for actor in find_pool_actors():
        ray.kill(actor)


@pytest.fixture(params=["ray_session", "shared_ray"])
def any_ray(request, ray_session):
    request.getfixturevalue(request.param)
    yield
    release_idle_actors(keep_processes=True)


@contextmanager
def blocked_drop(folder):
    """Yield the future of a drop whose only unit waits for a FIFO, with that FIFO and the worker's pid."""
    os.mkfifo(gate := folder / "gate")
    threads = ThreadPoolExecutor()
    drop = threads.submit(run_drop, folder / "out", "stage", 1, [str(gate)])
    wait_until(lambda: any(folder.glob("gate.*")), "the unit to begin")
    try:
        yield drop, gate, int(next(folder.glob("gate.*")).suffix[1:])
    finally:  # After a failed assertion, the unit would block the test for ever.
        os.close(os.open(gate, os.O_RDWR))


def test_a_worker_loads_its_model_once_for_all_drops_of_a_stage(any_ray, tmp_path):
    with ThreadPoolExecutor(4) as threads:
        used = set().union(*threads.map(lambda drop: run_drop(tmp_path / drop, "scores", 1), "abcd"))
    assert len(used) == 1
    assert run_drop(tmp_path / "later", "scores", 1) == used
    assert run_drop(tmp_path / "other", "other scores", 1) != used
    assert run_drop(tmp_path / "e", None, 1) != run_drop(tmp_path / "f", None, 1)
    release_idle_actors(keep_processes=True)
    assert run_drop(tmp_path / "next run", "scores", 1) != used


def test_stages_that_each_want_the_whole_cluster_take_turns(shared_ray, tmp_path):
    jobs = [("a", Scorer), ("b", Scorer), ("c", count)] * 2
    with ThreadPoolExecutor(len(jobs)) as threads:
        for number, (stage, work) in enumerate(jobs):
            threads.submit(run_drop, tmp_path / str(number), stage, work=work)
    assert [len(Output(str(tmp_path / str(number))).receipts()) for number in range(6)] == [2] * 6


def test_a_training_gets_the_cores_of_a_job_that_has_more_units(shared_ray, tmp_path):
    cores = int(ray.cluster_resources()["CPU"])
    with ThreadPoolExecutor() as threads, blocked_drop(tmp_path) as (drop, gate, process):
        # Ray reports its free resources with a delay, and the training would then not ask for room.
        wait_until(lambda: ray.available_resources().get("CPU", 0) == cores - 1, "Ray to count the busy core")
        queued = threads.submit(run_drop, tmp_path / "next", "stage", 1)
        room = threads.submit(find_room, Team(cores, cores, 0.0), print)
        probe = Demand(Shape(None), None, 1, 1)
        wait_until(lambda: call_pool(WorkerPool.exchange, probe, 0, [], 0).is_paused, "the pause")
        gate.write_text("")
        assert room.result().num_workers == cores
        assert drop.result()
        assert not queued.done()
        wait_for_exit([process], "the worker")
        ray.kill(*find_pool_actors())  # This ends the pause early.
        assert queued.result()


@pytest.mark.parametrize("loss", ["silence", "pool"])
def test_a_job_that_has_lost_its_workers_repeats_their_units(shared_ray, tmp_path, loss):
    with blocked_drop(tmp_path) as (drop, gate, process):
        if loss == "pool":
            ray.kill(*find_pool_actors())
        else:
            call_pool(WorkerPool.maintain, 0.0)
        wait_for_exit([process], "the worker")
        gate.write_text("")
        assert [one != process for one, _ in drop.result()] == [True]


def test_the_limits_of_workers_and_memory_hold_for_all_jobs_together():
    pool = WorkerPool()

    def borrow(demand):
        return len(pool.exchange(demand, 3, [], 0).workers)

    first, second, other = (Demand(Shape(None), stage, 4, 8) for stage in "aab")
    assert [borrow(first), borrow(second), borrow(other)] == [3, 1, 3]
    pool.leave(first.job, has_failed=False)
    assert borrow(second) == 3
    assert [borrow(Demand(Shape(None), stage, 4, 8, memory_fraction=0.25)) for stage in "cde"] == [3, 1, 0]


@pytest.mark.parametrize(("missing", "is_paused"), [({"CPU": 2}, True), ({"CPU": 2, "GPU": 1}, False)])
def test_jobs_pause_only_if_they_hold_what_a_training_lacks(missing, is_paused):
    pool, demand = WorkerPool(), Demand(Shape(None, cpus=1), None, 2, 2)
    pool.exchange(demand, 5, [], 0)
    pool.make_room(missing)
    assert pool.exchange(demand, 5, [], 0).is_paused == is_paused
