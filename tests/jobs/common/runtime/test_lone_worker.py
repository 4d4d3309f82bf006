"""A stage with few units starts no Ray, and is as safe from its workers' death as on Ray."""

from __future__ import annotations

import os
import signal
import sys
from functools import partial

import numpy as np
import pytest
import ray
from tests.pickling import pickle_by_value
from tests.waiting import child_process, wait_for_exit, wait_until

from nextscale.infra.errors import UserError
from nextscale.infra.job import Resources
from nextscale.infra.outputs.catalogue import Counts
from nextscale.infra.outputs.manifest import Output, Receipt
from nextscale.infra.reporter import SilentReporter
from nextscale.jobs.common.runtime import ray_units, units
from nextscale.jobs.common.runtime.units import Unit, run_units
from nextscale.pipelines.api.host_process import protect_host_process

pickle_by_value(__name__)


class RayWasAsked(Exception):  # noqa: N818
    pass


@pytest.fixture(autouse=True)
def _without_ray(monkeypatch, forked_python):
    def refuse():
        raise RayWasAsked

    monkeypatch.setattr(ray, "is_initialized", lambda: False)
    monkeypatch.setattr(ray_units, "ensure_ray", refuse)
    monkeypatch.setattr(units, "count_cores", lambda: 2)
    units.IDLE_CHILDREN.take()
    monkeypatch.delenv("RAY_ADDRESS", raising=False)
    yield
    units.IDLE_CHILDREN.take()


def tell_process(unit):
    return Receipt(unit=unit.name, files=(), counts=Counts(total=os.getpid(), kept=os.getpid()))


class Loading:
    def __init__(self, problem=None):
        if problem:
            raise problem

    def __call__(self, unit):
        return tell_process(unit)


def process_of(folder, work, count=1, **more):
    some = [Unit(str(number), None) for number in range(count)]
    (receipt,) = run_units(Output(str(folder)), some, work, SilentReporter(), **more)
    return receipt.counts.total


@pytest.mark.integration
def test_stages_share_one_process_and_replace_it_if_it_died_meanwhile(tmp_path):
    first = process_of(tmp_path / "a", tell_process)
    assert os.getpid() != first == process_of(tmp_path / "b", Loading)
    os.kill(first, signal.SIGKILL)
    assert process_of(tmp_path / "c", tell_process, tries=1) != first


@pytest.mark.integration
@pytest.mark.parametrize("module", ["tabnanny", "no_such_module"])
def test_a_worker_that_started_ahead_is_used_unless_its_import_failed(tmp_path, module):
    def check(unit):
        assert module == "no_such_module" or module in sys.modules
        return tell_process(unit)

    units.start_workers_ahead(module, 1)
    assert process_of(tmp_path, check, tries=1) != os.getpid()


@pytest.mark.integration
def test_a_unit_is_tried_again_when_its_worker_dies(tmp_path):
    def die_twice(unit):
        with (tmp_path / "starts").open("a") as file:
            file.write(".")
        if len((tmp_path / "starts").read_text()) <= 2:
            os.kill(os.getpid(), signal.SIGKILL)
        return tell_process(unit)

    with pytest.raises(UserError, match="workers died on unit 0"):
        process_of(tmp_path / "out", die_twice, tries=1)
    process_of(tmp_path / "out", die_twice, tries=2)
    assert (tmp_path / "starts").read_text() == "..."


@pytest.mark.integration
@pytest.mark.parametrize(
    ("options", "workers"),
    [({}, 2), ({"resources": Resources(workers=1, gpus=0)}, 1), ({"worker_bytes": 2**60}, 1)],
    ids=["one for each core", "as many as the stage asks for", "as many as fit in memory"],
)
def test_several_units_share_a_few_processes_that_load_once_and_survive_a_crash(tmp_path, options, workers):
    class Crashing(Loading):
        def __init__(self):
            with (tmp_path / "loads").open("a") as file:
                file.write(".")

        def __call__(self, unit):
            if unit.payload and not (tmp_path / "crashed").exists():
                (tmp_path / "crashed").touch()
                os.kill(os.getpid(), signal.SIGKILL)
            return tell_process(unit)

    for name, crashing in (("calm", None), ("crash", 2)):
        some = [Unit(str(number), number == crashing) for number in range(6)]
        receipts = run_units(Output(str(tmp_path / name)), some, Crashing, SilentReporter(), **options)
        assert [one.unit for one in receipts] == [one.name for one in some]
        if crashing is None:
            assert (
                len({one.counts.total for one in receipts})
                == len((tmp_path / "loads").read_text())
                == workers
            )
    assert (tmp_path / "crashed").exists()


@pytest.mark.parametrize(
    ("problem", "kind", "words"),
    [(UserError("no model", "here"), UserError, "here: no model"), (KeyError("k"), RuntimeError, "KeyError")],
)
def test_errors_arrive_as_from_ray(tmp_path, problem, kind, words):
    with pytest.raises(kind, match=words):
        process_of(tmp_path, Loading, arguments=(problem,))


def test_a_worker_that_dies_while_starting_is_started_again(tmp_path, monkeypatch):
    killed = tmp_path / "killed"
    script = f'#!/bin/sh\nif mkdir {killed}; then kill -9 $$; fi\nexec {sys.executable} "$@"'
    (python := tmp_path / "python").write_text(script)
    python.chmod(0o700)
    monkeypatch.setattr(sys, "executable", str(python))
    assert process_of(tmp_path / "out", tell_process, tries=1) != os.getpid()
    assert killed.exists()


def test_a_run_gets_new_workers_only_if_a_variable_has_changed(tmp_path, monkeypatch):
    def run(name):
        with protect_host_process():
            return process_of(tmp_path / name, tell_process)

    first = run("a")
    assert run("b") == first
    monkeypatch.setenv("KITE_LEVEL", "7")
    assert run("c") != first


def test_a_worker_that_cannot_start_says_why_at_once(tmp_path, monkeypatch):
    (python := tmp_path / "python").write_text("#!/bin/sh\necho no such library >&2")
    python.chmod(0o700)
    monkeypatch.setattr(sys, "executable", str(python))
    with pytest.raises(RuntimeError, match="cannot start\nno such library"):
        process_of(tmp_path, tell_process, tries=units.TRIES_IF_COUNTED)


@pytest.mark.parametrize("case", ["many units", "large arrays", "a GPU", "a cluster"])
def test_anything_else_goes_to_ray_and_ends_the_waiting_worker(tmp_path, monkeypatch, case):
    waiting = process_of(tmp_path / "first", tell_process)
    if case == "a cluster":
        monkeypatch.setenv("RAY_ADDRESS", "auto")
    resources = Resources(gpus=1 if case == "a GPU" else 0)
    count = {"many units": units.MAX_UNITS_WITHOUT_RAY + 1, "large arrays": 2}.get(case, 1)
    array = np.zeros(units.MAX_COPIED_BYTES * (case == "large arrays"), np.uint8)
    with pytest.raises(RayWasAsked):
        process_of(tmp_path, partial(print, array), count, resources=resources)
    wait_for_exit([waiting], "the idle worker")


@pytest.mark.integration
def test_work_ends_with_a_caller_that_is_killed(tmp_path):
    work = f"import os, time; open({str(tmp_path / 'pid')!r}, 'w').write(str(os.getpid())); time.sleep(3600)"
    code = f"""import functools, pickle
from nextscale.jobs.common.runtime.single_worker import LoneWorker
LoneWorker().call(pickle.dumps(functools.partial(exec, {work!r})))"""
    file = tmp_path / "pid"
    with child_process([sys.executable, "-c", code]) as caller:
        pid = wait_until(lambda: file.exists() and file.read_text(), "the work to begin", process=caller)
        caller.kill()
    wait_for_exit([pid], "the worker")
