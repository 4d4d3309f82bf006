"""What is asked of Ray Train, and workers that die, stop or give up: what starts again, what users read."""

from __future__ import annotations

import itertools
import math
import os
import signal
import sys
import time
from contextlib import nullcontext
from pathlib import Path
from unittest import mock

import psutil
import pytest
import ray
import torch
from ray import cloudpickle
from ray.autoscaler import sdk
from safetensors.torch import save_file
from tests.forked_workers import descendants
from tests.waiting import DEADLINE_SECONDS, wait_until

from nextscale.infra.errors import UserError
from nextscale.infra.job import Resources
from nextscale.infra.reporter import SilentReporter
from nextscale.jobs.common.training.launching import workers as harness
from nextscale.jobs.common.training.launching.workers import (
    RESTARTS,
    Team,
    find_room,
    place_workers,
    run_loop,
)
from nextscale.jobs.common.training.process_group import World
from nextscale.jobs.curate.t2i.tar_offsets import PictureRef
from nextscale.pipelines.project import load_recipe

STEPS = RESTARTS + 3

# Workers cannot import a test or its helpers by name.
cloudpickle.register_pickle_by_value(sys.modules[__name__])
cloudpickle.register_pickle_by_value(sys.modules[wait_until.__module__])


class Listener(SilentReporter):
    def __init__(self) -> None:
        self.figures_seen: list[dict[str, float]] = []
        self.lines: list[str] = []

    def log(self, line: str) -> None:
        self.lines.append(line)

    def figures(self, step: int, values: dict[str, float]) -> None:
        self.figures_seen.append(values)


class Tenant:
    """Occupies a core of the cluster."""

    def settle(self) -> None:
        pass


def tells(world: World, folder: str) -> UserError | None:
    world.tell(1, 1, {"processes": world.size})
    return None


def tells_when_asked(world: World, folder: str) -> UserError | None:
    world.barrier()
    world.log("waiting")
    wait_until(Path(folder, "asked").exists, "the test to kill the queue")
    return tells(world, folder)


def wait_until_watched(world: World) -> None:
    """Wait until Ray Train has polled every worker. It reports an earlier death as an error of its own."""
    from ray.train.v2._internal.execution.context import get_train_context

    runner = get_train_context().execution_context.training_thread_runner
    with mock.patch.object(runner, "get_error", wraps=runner.get_error) as get_error:
        wait_until(lambda: get_error.called, "Ray Train to poll this worker")
    world.barrier()


def dies_once(world: World, folder: str) -> UserError | None:
    mark = Path(folder) / "died"
    wait_until_watched(world)
    if world.rank == 1 and not mark.exists():
        mark.touch()
        os._exit(1)
    world.barrier()
    world.tell(1, 1, {"processes": world.size})
    return None


def stops_once(world: World, folder: str) -> UserError | None:
    """As if its disk were gone: the process is there, but nothing in it goes on."""
    mark = Path(folder) / "stopped"
    stops = world.rank == 1 and not mark.exists()
    if stops:
        mark.write_text(str(os.getpid()))
    world.barrier()  # the mark must exist before the report starts the short limit
    world.tell(1, 2, {})
    if stops:
        os.kill(os.getpid(), signal.SIGSTOP)
    world.barrier()
    return None


def dies_after_every_step(world: World, folder: str) -> UserError | None:
    """Gets one step further in each life."""
    done = len(list(Path(folder).glob("step-*")))
    wait_until_watched(world)
    if world.rank == 0:
        (Path(folder) / f"step-{done}").touch()
        world.tell(done + 1, STEPS, {})  # returns when the message is in the queue
    world.barrier()
    if done + 1 < STEPS:
        os._exit(1)
    return None


def gives_up(world: World, folder: str) -> UserError | None:
    (Path(folder) / f"tried-{os.getpid()}").touch()
    return UserError("the loss is not finite", "here", "Lower it")


def keeps_failing(world: World, folder: str) -> UserError | None:
    (Path(folder) / f"tried-{os.getpid()}").touch()
    raise UserError("the storage does not answer", folder)


def fills_the_disk(world: World, folder: str) -> UserError | None:
    (Path(folder) / f"tried-{os.getpid()}").touch()
    world.barrier()
    save_file({"weights": torch.zeros(1 << 20)}, Path(folder, f"{world.rank}.safetensors"))
    return None


def reads_a_damaged_tar(world: World, folder: str) -> UserError | None:
    (Path(folder) / f"tried-{os.getpid()}").touch()
    world.barrier()
    PictureRef(1, "1.0.png", f"{folder}/0.tar", 0, 4, 1, 1, checksum=1).read()
    return None


def fails_on_the_first(world: World, folder: str) -> UserError | None:
    """The other worker has nothing to say."""
    if world.rank == 0:
        raise RuntimeError("CUDA error: unspecified launch failure.\nSee the documentation")
    time.sleep(3600)
    return None


def runs_out_of_memory(world: World, folder: str) -> UserError | None:
    """On one worker, while the other waits for it."""
    (Path(folder) / f"tried-{os.getpid()}").touch()
    world.barrier()
    if world.rank == 1:
        torch.empty(2**60, dtype=torch.uint8)
    world.barrier()
    return None


@pytest.mark.parametrize(
    ("workers", "found", "number", "gpus"),
    [(2, 0, 2, 0), (2, 1, 1, 1), (2, 8, 2, 1), (4, 3, 2, 1), (1, 1, 1, 1)],
)
def test_by_default_no_more_workers_start_than_there_are_gpus(
    workers: int, found: int, number: int, gpus: float
) -> None:
    assert place_workers(workers, workers, None, found) == Team(number, number, gpus)
    assert place_workers(workers, workers, 0.0, found) == Team(workers, workers, 0.0)


def test_a_range_of_workers_takes_any_number_of_gpus() -> None:
    assert place_workers(8, 4, None, 7) == place_workers(8, 4, 1.0, 7) == Team(4, 8, 1.0)
    assert place_workers(8, 4, None, 3) == Team(3, 8, 1.0)
    assert place_workers(8, 4, None, 0) == Team(4, 8, 0.0)


def test_no_more_workers_are_enough_than_there_are() -> None:
    with pytest.raises(UserError, match="min_workers is above workers: 8 and 4"):
        load_recipe(overrides=["stages.alignment.workers=4", "stages.alignment.min_workers=8"])


def test_gpus_that_are_not_there_are_one_line(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv("RAY_ADDRESS", raising=False)
    with pytest.raises(UserError, match="2 workers need 2000 GPUs, this machine has"):
        run_loop(gives_up, str(tmp_path), 2, Resources(gpus=1000.0), str(tmp_path), SilentReporter())


def test_fewer_workers_than_the_recipe_says_are_no_secret(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """One lost node can double the time that a training takes."""
    monkeypatch.setattr(harness, "_count_gpus", lambda: 1016)
    monkeypatch.setattr(harness, "_run_on_ray", lambda *_: None)
    report = Listener()
    run_loop(tells, str(tmp_path), 1024, Resources(gpus=None), str(tmp_path), report)
    assert report.lines == ["there are 1016 GPUs for 1024 workers; 512 workers share each step"]


def test_one_worker_runs_in_this_process(tmp_path: Path) -> None:
    with pytest.raises(UserError, match=r"here: the loss is not finite\. Lower it"):
        run_loop(gives_up, str(tmp_path), 1, Resources(), str(tmp_path), SilentReporter())
    assert (tmp_path / f"tried-{os.getpid()}").exists()


@pytest.mark.parametrize("gives_up", [True, False])
def test_nodes_are_asked_for_as_long_as_they_are_waited_for(
    monkeypatch: pytest.MonkeyPatch, gives_up: bool
) -> None:
    """On a cluster that starts nodes on demand, and keeps those that were asked for last."""
    asked: list[int] = []

    def available() -> dict[str, float]:
        if gives_up and len(asked) == 3:
            raise KeyboardInterrupt
        return {"CPU": 8.0, "GPU": 8.0 if len(asked) == 3 else 7.0}

    monkeypatch.setattr(sdk, "request_resources", lambda bundles: asked.append(len(bundles)))
    monkeypatch.setattr(ray, "cluster_resources", available)
    monkeypatch.setattr(ray, "available_resources", available)
    monkeypatch.setattr(harness, "_POLL_SECONDS", 1e-3)
    with pytest.raises(KeyboardInterrupt) if gives_up else nullcontext():
        assert find_room(Team(8, 8, 1.0), print).num_workers == 8
    assert asked == [8, 8, 8, 0]


def test_a_gpu_that_cannot_be_used_does_not_count(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Its driver is too old, for example."""
    monkeypatch.delenv("RAY_ADDRESS", raising=False)
    monkeypatch.setattr(torch.cuda, "is_available", lambda: False)
    monkeypatch.setattr(torch.cuda, "device_count", lambda: 1)
    with pytest.raises(UserError, match="the loss is not finite"):
        run_loop(gives_up, str(tmp_path), 1, Resources(gpus=None), str(tmp_path), SilentReporter())
    assert (tmp_path / f"tried-{os.getpid()}").exists()  # on the CPU
    with pytest.raises(UserError, match="1 workers need 1 GPUs, this machine has 0"):
        run_loop(gives_up, str(tmp_path), 1, Resources(gpus=1.0), str(tmp_path), SilentReporter())


@pytest.mark.chaos
@pytest.mark.usefixtures("ray_session")
def test_a_worker_that_died_is_replaced(tmp_path: Path) -> None:
    report = Listener()
    run_loop(dies_once, str(tmp_path), 2, Resources(), str(tmp_path), report)
    assert (tmp_path / "died").exists()
    assert report.figures_seen == [{"processes": 2}]
    (line,) = report.lines  # the other worker may have noticed first
    assert line.endswith("; training continues from its last checkpoint")


@pytest.mark.chaos
@pytest.mark.usefixtures("ray_session")
def test_the_queue_for_progress_is_replaced_if_it_dies(tmp_path: Path) -> None:
    class Killing(Listener):
        def log(self, line: str) -> None:
            for process in descendants(named="ray::_QueueActor"):
                process.kill()
                super().log("killed")
            (tmp_path / "asked").touch()

    report = Killing()
    run_loop(tells_when_asked, str(tmp_path), 2, Resources(), str(tmp_path), report)
    assert (report.lines, report.figures_seen) == (["killed"], [{"processes": 2}])


@pytest.mark.chaos
@pytest.mark.usefixtures("ray_session")
def test_waiting_for_room_is_said(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(harness, "ROOM_SECONDS", 1)
    tenant = ray.remote(num_cpus=1)(Tenant).remote()
    ray.get(tenant.settle.remote(), timeout=DEADLINE_SECONDS)
    wait_until(lambda: ray.available_resources().get("CPU") == 1, "Ray to report that one core is taken")

    class Leaving(Listener):
        def log(self, line: str) -> None:
            super().log(line)
            ray.kill(tenant)

    report = Leaving()
    run_loop(tells, str(tmp_path), 2, Resources(), str(tmp_path), report)
    assert report.lines == ["waiting for resources for 2 workers, each with 1 CPU; 1 would fit now"]
    assert report.figures_seen == [{"processes": 2}]


@pytest.mark.chaos
@pytest.mark.usefixtures("ray_session")
def test_a_home_that_the_workers_do_not_see_is_one_line(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """They work in another folder, so a relative path is as good as another machine."""
    monkeypatch.chdir(tmp_path)
    with pytest.raises(UserError, match=r"^home: not all machines of the cluster see this folder"):
        run_loop(tells, "", 2, Resources(), "home", SilentReporter())


@pytest.mark.chaos
@pytest.mark.usefixtures("ray_session")
def test_workers_that_stand_still_are_replaced(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    class Impatient(Listener):
        """Gives up on the first workers as soon as they have reported, and on no others."""

        def progress(self, done: int, total: int, unit: str) -> None:
            monkeypatch.setattr(harness, "SILENCE_SECONDS", math.inf if self.lines else 3)

        def log(self, line: str) -> None:
            super().log(line)
            monkeypatch.undo()

    report = Impatient()
    run_loop(stops_once, str(tmp_path), 2, Resources(), str(tmp_path), report)
    (line,) = report.lines
    assert (
        line == "the workers reported nothing for 0.05 minutes; training continues from its last checkpoint"
    )
    assert not psutil.pid_exists(int((tmp_path / "stopped").read_text()))


@pytest.mark.chaos
@pytest.mark.usefixtures("ray_session")
def test_failures_between_which_training_gets_further_do_not_end_it(tmp_path: Path) -> None:
    run_loop(dies_after_every_step, str(tmp_path), 2, Resources(), str(tmp_path), SilentReporter())
    assert len(list(tmp_path.glob("step-*"))) == STEPS


@pytest.mark.chaos
@pytest.mark.usefixtures("ray_session")
def test_what_no_restart_can_mend_is_tried_once(tmp_path: Path) -> None:
    with pytest.raises(UserError, match=r"here: the loss is not finite\. Lower it"):
        run_loop(gives_up, str(tmp_path), 2, Resources(), str(tmp_path), SilentReporter())
    assert len(list(tmp_path.glob("tried-*"))) == 2  # one for each worker


@pytest.mark.chaos
@pytest.mark.usefixtures("ray_session")
def test_an_error_that_stays_comes_out_as_it_was_raised(tmp_path: Path) -> None:
    with pytest.raises(UserError, match="the storage does not answer"):
        run_loop(keeps_failing, str(tmp_path), 2, Resources(), str(tmp_path), SilentReporter())
    assert len(list(tmp_path.glob("tried-*"))) > 2


@pytest.mark.chaos
@pytest.mark.usefixtures("ray_session")
def test_a_full_disk_and_a_damaged_tar_restart_no_workers(full_disk: Path) -> None:
    (full_disk / "0.tar").write_text("data")
    for loop, message in (
        (fills_the_disk, "small: the disk is full"),
        (reads_a_damaged_tar, r"0\.tar: .* damaged"),
    ):
        before = len(list(full_disk.glob("tried-*")))
        with pytest.raises(UserError, match=message):
            run_loop(loop, str(full_disk), 2, Resources(), str(full_disk), SilentReporter())
        assert len(list(full_disk.glob("tried-*"))) == before + 2


@pytest.mark.chaos
@pytest.mark.usefixtures("ray_session")
def test_an_exception_that_stays_comes_out_as_one_line(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(harness, "RESTARTS", 1)
    report = Listener()
    with pytest.raises(UserError) as caught:
        run_loop(fails_on_the_first, str(tmp_path), 2, Resources(), str(tmp_path), report)
    reason = "worker 0 failed, RuntimeError: CUDA error: unspecified launch failure"
    assert str(caught.value).startswith(f"training: 1 restarts did not help: {reason}. The same command")
    assert report.lines == [f"{reason}; training continues from its last checkpoint"]


@pytest.mark.chaos
@pytest.mark.usefixtures("ray_session")
def test_a_kill_for_memory_long_before_a_death_prevents_no_restart(tmp_path, monkeypatch):
    monkeypatch.setattr(harness, "_RECENT_POLLS", 1)
    monkeypatch.setattr(harness, "oom_kills", itertools.chain([0], itertools.repeat(1)).__next__)
    report = Listener()
    run_loop(dies_once, str(tmp_path), 2, Resources(), str(tmp_path), report)
    assert report.figures_seen == [{"processes": 2}]


@pytest.mark.chaos
@pytest.mark.usefixtures("ray_session")
@pytest.mark.parametrize("loop", [runs_out_of_memory, dies_once])
def test_memory_that_runs_out_restarts_nothing(loop, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Whether an allocation fails, or the kernel ends a worker and counts that."""
    if loop is dies_once:
        monkeypatch.setattr(harness, "oom_kills", itertools.count().__next__)
    report = Listener()
    with pytest.raises(UserError, match=r"^training: the machine ran out of memory\. Use machines with more"):
        run_loop(loop, str(tmp_path), 2, Resources(), str(tmp_path), report)
    assert report.lines == []
