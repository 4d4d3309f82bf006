"""A worker uses only a GPU that Ray has given it, and leaves that GPU empty for the next stage."""

import json
import os
import pickle
import signal
import sys
from contextlib import closing
from functools import partial
from pathlib import Path

import pytest
from tests.jobs.common.runtime import gpu_workers, shared_gpu
from tests.waiting import child_process, wait_for_process

from nextscale.jobs.common.runtime.single_worker import LoneWorker

pytestmark = pytest.mark.integration


@pytest.fixture(scope="module")
def found(forked_python, tmp_path_factory):
    resources = {"CPU": 2, "GPU": gpu_workers.GPUS}
    return run_on_own_ray(forked_python, gpu_workers, resources, tmp_path_factory.mktemp("gpus"))


def run_on_own_ray(forked_python, module, resources, folder):
    """Return the findings of a program, which needs its own Ray because that of the tests has no GPUs."""
    environment = {key: one for key, one in os.environ.items() if key != "CUDA_VISIBLE_DEVICES"} | {
        "RAY_OVERRIDE_RESOURCES": json.dumps(resources),
        # Some installed package also has a folder `tests`.
        "PYTHONPATH": os.pathsep.join(filter(None, [str(Path(__file__).parents[4]), *sys.path])),
    }
    program = f"from {module.__name__} import main; main({str(folder)!r})"
    with child_process([forked_python, "-c", program], stop_signal=signal.SIGTERM, env=environment) as child:
        wait_for_process(child, "the stages on a Ray with GPUs")
    return json.loads((folder / "found.json").read_text())


def test_the_next_stage_finds_the_gpu_empty_and_the_next_drop_finds_only_its_model(found):
    names = ("first drop", "second drop", "next stage")
    assert [found[name]["taken"] for name in names] == [0, gpu_workers.WEIGHTS_BYTES, 0]
    assert len({found[name]["process"] for name in names}) == 1


def test_a_vlm_stays_off_a_gpu_that_its_worker_sees_but_has_not_reserved(found):
    assert not found["VLM without a GPU"]["has_used_gpu"]
    assert found["VLM with a GPU"]["has_used_gpu"]


def test_an_actor_without_a_gpu_hides_the_gpus_from_its_plug_ins(found):
    assert found["VLM without a GPU"]["visible"] == ""
    assert len(found["VLM with a GPU"]["visible"].split(",")) == gpu_workers.GPUS
    assert found["task without a GPU"]["visible"] is None  # Its process may get a GPU later.


def test_a_task_that_requires_a_gpu_is_refused_unless_it_has_reserved_one(found):
    assert found["task without a GPU"]["device"].startswith("own.device: Ray has given this worker no GPU")
    assert found["first task"]["device"] == "cuda"


def test_the_process_of_a_task_with_a_gpu_is_not_used_again(found):
    assert len({found[name]["process"] for name in ("first task", "second task", "task without a GPU")}) == 3


def test_the_actor_of_a_vlm_reward_reserves_the_spare_gpu(found):
    assert found["GPUs of actors"] == 2


def test_small_models_share_a_large_gpu_if_more_workers_are_set(forked_python, tmp_path):
    fractions = run_on_own_ray(forked_python, shared_gpu, shared_gpu.RESOURCES, tmp_path)
    assert fractions == {"small model": 0.25, "large model": 1, "default": 1}


def test_a_worker_outside_ray_sees_no_gpu(monkeypatch):
    monkeypatch.setenv("CUDA_VISIBLE_DEVICES", "0")
    with closing(LoneWorker()) as worker:
        assert worker.call(pickle.dumps(partial(os.getenv, "CUDA_VISIBLE_DEVICES"))) == ""
