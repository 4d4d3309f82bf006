"""Loading ahead: the same results in the same order, and no process is left behind."""

from __future__ import annotations

import subprocess
import sys
from itertools import count
from operator import methodcaller

import psutil
import pytest
import torch
from tests.forked_workers import VARIABLE
from tests.main_memory import set_memory
from tests.waiting import child_process, wait_for_exit, wait_for_line, wait_until

from nextscale.jobs.common.runtime.prefetch import load_ahead, spare_cores

PARENT = """
from nextscale.jobs.common.runtime.prefetch import load_ahead

loaded = load_ahead(abs, range(10**9), workers=2)
print(next(loaded), flush=True)
input()
"""


def test_results_come_in_order_and_the_callers_random_numbers_stay() -> None:
    tensors = [torch.arange(4).reshape(2, 2) + number for number in range(7)]
    state = torch.get_rng_state()
    alone, ahead = (list(load_ahead(methodcaller("t"), tensors, workers)) for workers in (0, 2))
    for before, one, other in zip(tensors, alone, ahead, strict=True):
        assert torch.equal(one, before.T)
        assert torch.equal(other, before.T)
    assert torch.equal(torch.get_rng_state(), state)


def test_endless_items_are_read_only_as_needed() -> None:
    loaded = load_ahead(abs, count(-3), workers=0)
    assert [next(loaded) for _ in range(3)] == [3, 2, 1]


def test_trainings_on_one_machine_share_its_cores(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("os.sched_getaffinity", lambda _: set(range(32)), raising=False)
    set_memory(monkeypatch, gib=512)
    found = []
    for trainings in ("1", "4", "64"):
        monkeypatch.setenv("LOCAL_WORLD_SIZE", trainings)
        found.append(spare_cores())
    assert found == [16, 7, 1]


@pytest.mark.chaos
@pytest.mark.parametrize("when", ["starting", "working"])
def test_workers_end_with_a_parent_that_is_killed(when: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delenv(VARIABLE, raising=False)  # a fork would not be a descendant
    with child_process(
        [sys.executable, "-c", PARENT], stdin=subprocess.PIPE, stdout=subprocess.PIPE
    ) as parent:
        if when == "working":
            assert wait_for_line(parent.stdout, "the first result") == "0\n"

        def find_started() -> list[psutil.Process]:
            found = psutil.Process(parent.pid).children(recursive=True)
            # The parent's own children only fork the workers.
            return found if any(process.ppid() != parent.pid for process in found) else []

        started = wait_until(find_started, "the first worker", interval=0.001, process=parent)
        parent.kill()
    wait_for_exit([process.pid for process in started], "the workers of the killed parent")
