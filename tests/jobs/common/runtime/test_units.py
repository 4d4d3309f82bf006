import errno
import os
import signal
import sys
import threading
import time
import weakref
from collections import Counter
from functools import partial
from pathlib import Path
from types import ModuleType, SimpleNamespace
from typing import Any

import numpy as np
import pytest
import ray
from dagster._core.errors import DagsterExecutionInterruptedError
from dagster._utils.interrupts import raise_interrupts_as
from safetensors.numpy import save_file
from tests.pickling import pickle_by_value
from tests.waiting import wait_for_exit, wait_until

from nextscale.infra.errors import UserError
from nextscale.infra.files.full_disk import DiskFullError, find_full_disk
from nextscale.infra.job import Resources
from nextscale.infra.launching.launch import InProcessLauncher
from nextscale.infra.launching.pool_access import release_idle_actors
from nextscale.infra.outputs.catalogue import Counts
from nextscale.infra.outputs.manifest import Output, Receipt
from nextscale.infra.reporter import SilentReporter
from nextscale.jobs.common.runtime.ray_units import workers_on
from nextscale.jobs.common.runtime.units import TRIES, TRIES_IF_COUNTED, Unit, run_units

pickle_by_value(__name__)

pytestmark = pytest.mark.usefixtures("ray_session")


class Progress(SilentReporter):
    def __init__(self) -> None:
        self.seen: list[tuple[int, int, str]] = []

    def progress(self, done: int, total: int, unit: str) -> None:
        self.seen.append((done, total, unit))


def double(unit: Unit[int], output: Output) -> Receipt:
    if unit.payload < 0:
        raise UserError("the disk is full", "/data", "Free space")
    number = 84 // unit.payload
    entry = output.publish(f"data/{unit.name}.txt", str(number).encode(), 1)
    return Receipt(unit=unit.name, files=(entry,), counts=Counts(total=1, kept=1))


class Loaded:
    """Counts in the receipts how often a worker was built."""

    def __init__(self, output: Output, folder: str) -> None:
        if not folder:
            raise UserError("no model", "", "Train one")
        self.output = output
        self.serial = len(list(Path(folder).iterdir()))
        (Path(folder) / str(self.serial)).touch()

    def __call__(self, unit: Unit[int]) -> Receipt:
        return double(unit, self.output).model_copy(update={"metadata": {"serial": self.serial}})


def units(*payloads: int) -> list[Unit[int]]:
    return [Unit(f"u{number}", payload, 10) for number, payload in enumerate(payloads)]


def test_receipts_come_in_order_and_progress_adds_up(tmp_path: Path) -> None:
    output, report = Output(str(tmp_path)), Progress()
    receipts = run_units(output, units(1, 2, 3, 4), partial(double, output=output), report, noun="pictures")
    assert [receipt.unit for receipt in receipts] == ["u0", "u1", "u2", "u3"]
    assert report.seen == [(done, 40, "pictures") for done in (0, 10, 20, 30, 40)]
    assert output.receipts() == {receipt.unit: receipt for receipt in receipts}


def test_units_with_receipts_are_not_done_again(tmp_path: Path) -> None:
    output = Output(str(tmp_path))
    first = run_units(output, units(1, 2), partial(double, output=output), SilentReporter())
    # Were they done again, the changed payloads would show.
    again = run_units(output, units(7, 7, 3), partial(double, output=output), SilentReporter())
    assert again[:2] == first
    assert (tmp_path / "data/u1.txt").read_text() == "42"
    assert (tmp_path / "data/u2.txt").read_text() == "28"


def test_nothing_to_do(tmp_path: Path) -> None:
    output = Output(str(tmp_path))
    assert run_units(output, [], partial(double, output=output), SilentReporter()) == []


def test_a_class_is_built_once_per_worker(tmp_path: Path) -> None:
    output, folder = Output(str(tmp_path / "out")), tmp_path / "built"
    folder.mkdir()
    receipts = run_units(
        output,
        units(*[1] * 6),
        Loaded,
        SilentReporter(),
        Resources(workers=1),
        arguments=(output, str(folder)),
    )
    assert Counter(receipt.metadata["serial"] for receipt in receipts) == {0: 6}


class Labelled:
    """Says in its receipts which process worked, and with what. Its file exists while it is loaded."""

    def __init__(self, output: Output, label: Path) -> None:
        self.output, self.label = output, label
        label.touch()
        weakref.finalize(self, label.unlink)
        self.cycle = self

    def __call__(self, unit: Unit[int]) -> Receipt:
        metadata = {"process": os.getpid(), "label": self.label.name}
        return double(unit, self.output).model_copy(update={"metadata": metadata})


def stage(folder: Path, label: str, *payloads: int, workers: int = 1) -> set[int]:
    """Run a stage, and return the processes that worked for it."""
    output = Output(str(folder / f"out-{label}"))
    arguments, resources = (output, folder / label), Resources(workers=workers)
    receipts = run_units(output, units(*payloads), Labelled, SilentReporter(), resources, arguments=arguments)
    assert {receipt.metadata["label"] for receipt in receipts} == {label}
    return {receipt.metadata["process"] for receipt in receipts}


def living_actors() -> int:
    actors = ray._private.state.actors().values()
    return sum(one["ActorClassName"] == "StageActor" and one["State"] != "DEAD" for one in actors)


def test_the_next_stage_gets_the_same_process_but_not_what_it_had_loaded(tmp_path: Path) -> None:
    first = stage(tmp_path, "first", 1, 2)
    wait_until(lambda: not (tmp_path / "first").exists(), "the actor to unload the first stage")
    wait_until(
        lambda: ray.available_resources().get("CPU") == ray.cluster_resources()["CPU"], "all cores to be free"
    )
    assert stage(tmp_path, "second", 1, 2) == first


def test_a_waiting_actor_that_was_killed_is_replaced(tmp_path: Path) -> None:
    (process,) = stage(tmp_path, "first", 1)
    os.kill(process, signal.SIGKILL)
    assert stage(tmp_path, "second", 1) != {process}


def test_the_actors_of_a_failed_stage_end(tmp_path: Path) -> None:
    (process,) = stage(tmp_path, "first", 1)
    with pytest.raises(UserError):
        stage(tmp_path, "second", -1)
    wait_for_exit([process], "the actor")


def test_actors_do_not_wait_for_ever(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("nextscale.infra.launching.worker_pool.IDLE_SECONDS", 0.0)
    (process,) = stage(tmp_path, "first", 1)
    wait_for_exit([process], "the actor")


def test_the_pool_is_maintained_again_after_ray_has_seemed_absent(tmp_path, monkeypatch):
    (process,) = stage(tmp_path, "first", 1)
    calls = []
    with monkeypatch.context() as patch:
        patch.setattr(ray, "is_initialized", lambda: calls.append(1))
        wait_until(lambda: calls, "the pool to look for Ray")
    monkeypatch.setattr("nextscale.infra.launching.worker_pool.IDLE_SECONDS", 0.0)
    wait_for_exit([process], "the actor")


def test_only_a_few_actors_wait(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("nextscale.infra.launching.worker_pool.MOST_IDLE", 1)
    stage(tmp_path, "first", 1, 1, workers=2)
    wait_until(lambda: living_actors() == 1, "all idle actors but one to end")


def test_no_more_actors_work_than_there_are_cores(tmp_path: Path) -> None:
    cores = int(ray.cluster_resources()["CPU"])
    stage(tmp_path, "first", *[1] * (cores + 2), workers=cores + 2)
    assert living_actors() <= cores


@pytest.fixture
def shared_ray(monkeypatch: pytest.MonkeyPatch):
    """As if another process had started Ray, such as on a cluster."""
    monkeypatch.setattr("nextscale.infra.launching.local_ray._STARTED", set())
    yield
    release_idle_actors()


@pytest.mark.usefixtures("shared_ray")
def test_on_a_shared_ray_actors_serve_the_next_stage_until_they_are_released(tmp_path: Path) -> None:
    (process,) = stage(tmp_path, "first", 1)
    assert stage(tmp_path, "second", 1) == {process}
    release_idle_actors(keep_processes=True)
    wait_for_exit([process], "the actor")


def test_a_user_error_in_a_worker_comes_out_as_it_is(tmp_path: Path) -> None:
    output = Output(str(tmp_path))
    with pytest.raises(UserError) as error:
        run_units(output, units(1, -1), partial(double, output=output), SilentReporter())
    assert str(error.value) == "/data: the disk is full. Free space"
    assert "u1" not in output.receipts()


def write_weights(unit: Unit[int], folder: Path) -> Receipt:
    save_file({"weights": np.zeros(unit.payload, np.uint8)}, folder / unit.name)
    return Receipt(unit=unit.name, files=(), counts=Counts())


def test_a_full_disk_in_a_worker_names_the_output_and_the_run_resumes(full_disk: Path) -> None:
    output, work = Output(str(full_disk)), partial(write_weights, folder=full_disk)
    (filler := full_disk / "filler").write_bytes(bytes(600_000))
    with pytest.raises(DiskFullError, match="small: the disk is full"):
        run_units(output, units(600_000), work, SilentReporter())
    filler.unlink()
    assert len(run_units(output, units(600_000), work, SilentReporter())) == 1


@pytest.mark.parametrize(
    "error", [DiskFullError("the disk is full", "/data"), OSError(errno.ENOSPC, "Full", "/data")]
)
def test_a_full_disk_is_found_inside_the_error_of_a_ray_task(error: Exception) -> None:
    def fail() -> None:
        raise error

    with pytest.raises(ray.exceptions.RayTaskError) as raised:
        ray.get(ray.remote(fail).remote())
    assert str(find_full_disk(raised.value, "/data")).startswith("/data: the disk is full")


def test_a_user_error_while_loading_comes_out_as_it_is(tmp_path: Path) -> None:
    output = Output(str(tmp_path))
    with pytest.raises(UserError, match="no model"):
        run_units(output, units(1), Loaded, SilentReporter(), arguments=(output, ""))


@pytest.mark.parametrize(
    ("gpus", "share", "workers"),
    [(1, 0.1, 10), (1, 0.2, 5), (8, 0.3, 24), (8, 1.0, 8), (9, 2.0, 4), (0, 0.5, 0)],
)
def test_as_many_workers_share_gpus_as_have_room(gpus: int, share: float, workers: int) -> None:
    assert workers_on(gpus, share) == workers


def test_workers_with_gpus_where_there_are_none_are_one_clear_line(tmp_path: Path) -> None:
    output = Output(str(tmp_path))
    work = partial(double, output=output)
    with pytest.raises(UserError, match=r"a worker needs 0\.5 GPUs, more than Ray has"):
        run_units(output, units(1), work, SilentReporter(), Resources(gpus=0.5))


def test_other_errors_name_the_unit(tmp_path: Path) -> None:
    output = Output(str(tmp_path))
    with pytest.raises(RuntimeError, match=r"unit u1 failed[\s\S]*ZeroDivisionError"):
        run_units(output, units(1, 0), partial(double, output=output), SilentReporter())


def dies(unit: Unit[int], output: Output, folder: str, times: int) -> Receipt:
    """Kills its worker the first `times` times, if the unit is 7."""
    tried = len(list(Path(folder).iterdir()))
    if unit.payload == 7 and tried < times:
        (Path(folder) / str(tried)).touch()
        os.kill(os.getpid(), signal.SIGKILL)
    return double(unit, output)


def test_a_unit_whose_worker_died_is_done_by_another(tmp_path: Path) -> None:
    output, folder = Output(str(tmp_path / "out")), tmp_path / "tried"
    folder.mkdir()
    work = partial(dies, output=output, folder=str(folder), times=2)
    receipts = run_units(output, units(1, 7, 2), work, SilentReporter())
    assert [receipt.counts.kept for receipt in receipts] == [1, 1, 1]
    assert len(list(folder.iterdir())) == 2


class Dies:
    def __init__(self, output: Output, folder: str, times: int) -> None:
        self.output, self.folder, self.times = output, folder, times

    def __call__(self, unit: Unit[int]) -> Receipt:
        return dies(unit, self.output, self.folder, self.times)


@pytest.mark.chaos
@pytest.mark.parametrize("loaded", [False, True])
def test_a_unit_that_kills_every_worker_ends_the_run_with_one_line(tmp_path: Path, loaded: bool) -> None:
    output, folder = Output(str(tmp_path / "out")), tmp_path / "tried"
    folder.mkdir()
    work = Dies if loaded else partial(dies, output=output, folder=str(folder), times=100)
    arguments = (output, str(folder), 100) if loaded else ()
    with pytest.raises(UserError, match=r"workers died on unit u1: \w+\. Check whether memory ran out"):
        run_units(output, units(1, 7), work, SilentReporter(), arguments=arguments)
    assert len(list(folder.iterdir())) == TRIES
    assert set(output.receipts()) <= {"u0"}


@pytest.mark.usefixtures("shared_ray")
@pytest.mark.parametrize("times", [1, pytest.param(TRIES + 1, marks=pytest.mark.chaos)])
def test_who_is_done_makes_room_for_who_died(tmp_path: Path, times: int) -> None:
    """There are more workers than cores, so an actor that starts again finds all cores taken."""
    output, folder = Output(str(tmp_path / "out")), tmp_path / "tried"
    folder.mkdir()
    arguments = (output, str(folder), times)
    resources = Resources(workers=4)
    receipts = run_units(
        output,
        units(7, 1, 2, 3, 4),
        Dies,
        SilentReporter(),
        resources,
        arguments=arguments,
        tries=TRIES_IF_COUNTED,
    )
    assert [receipt.counts.kept for receipt in receipts] == [1] * 5
    assert len(list(folder.iterdir())) == times


def absent() -> None:
    raise ModuleNotFoundError("No module named 'absent'")


class Unreadable:
    def __reduce__(self) -> tuple[object, tuple[()]]:
        return absent, ()


@pytest.mark.parametrize("loaded", [False, True])
def test_work_that_cannot_be_read_says_why(tmp_path: Path, loaded: bool) -> None:
    output = Output(str(tmp_path))
    work = Loaded if loaded else partial(double, output=Unreadable())
    arguments = (Unreadable(), "") if loaded else ()
    with pytest.raises(RuntimeError, match=r"cannot start[\s\S]*No module named 'absent'"):
        run_units(output, units(1), work, SilentReporter(), arguments=arguments)


def take_long(unit: Unit[str], output: Output) -> Receipt:
    Path(unit.payload).touch()
    time.sleep(60)
    return Receipt(unit=unit.name, files=(), counts=Counts(total=1, kept=1))


@pytest.mark.parametrize("number", [signal.SIGINT, signal.SIGTERM])
def test_an_interrupted_step_does_not_wait_for_its_unit(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, number: signal.Signals
) -> None:
    output, begun = Output(str(tmp_path / "out")), tmp_path / "begun"

    def run(_spec: Any, report: SilentReporter) -> Any:
        return run_units(output, [Unit("u", str(begun), 1)], partial(take_long, output=output), report)

    def interrupt() -> None:
        wait_until(begun.exists, "the unit to begin")
        os.kill(os.getpid(), number)

    module = ModuleType("nextscale.jobs.long")
    monkeypatch.setattr(module, "run", run, raising=False)
    monkeypatch.setitem(sys.modules, module.__name__, module)
    spec: Any = SimpleNamespace(output=output.uri)
    threading.Thread(target=interrupt, daemon=True).start()
    with pytest.raises(KeyboardInterrupt), raise_interrupts_as(DagsterExecutionInterruptedError):
        InProcessLauncher().run(f"{module.__name__}:run", spec, SilentReporter())
    assert output.receipts() == {}
