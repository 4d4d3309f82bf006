"""A job that runs in the launcher's process leaves no GPU memory behind."""

import gc
import subprocess
import sys
import traceback
from types import SimpleNamespace

import pytest
import torch
from tests.model.pretend_gpu import pretend_gpu
from tests.waiting import DEADLINE_SECONDS

from nextscale.infra.launching.launch import InProcessLauncher


@pytest.fixture
def gpu():
    gc.disable()  # A chance collection must not do the launcher's work.
    with pretend_gpu() as found:
        yield found
    gc.enable()


@pytest.fixture
def launch(monkeypatch):
    def run(job):
        monkeypatch.setitem(sys.modules, "nextscale.jobs.on_gpu", SimpleNamespace(run=job))
        return InProcessLauncher().run("nextscale.jobs.on_gpu:run", SimpleNamespace(output=""), None)

    return run


def load_model():
    model = torch.nn.Linear(8, 8).to("cuda")
    model.register_forward_hook(lambda *_: model.zero_grad())  # a reference cycle
    return model


def succeeding_job(spec, report):
    return load_model()(torch.ones(8, device="cuda")).shape


def run_wrong_batch():
    model = load_model()
    model(torch.ones(9, device="cuda"))


def test_a_finished_job_holds_no_memory_and_the_callers_tensors_stay(gpu, launch):
    own = torch.ones(4, device="cuda")
    assert launch(succeeding_job) == (8,)
    assert (gpu.reserved, own.tolist()) == (own.nbytes, [1, 1, 1, 1])
    succeeding_job(None, None)
    torch.cuda.empty_cache()
    assert gpu.reserved > own.nbytes


@pytest.mark.parametrize("kind", [ValueError, KeyboardInterrupt])
def test_a_failed_job_holds_no_memory_even_while_its_error_is_kept(gpu, launch, kind):
    def job(spec, report):
        try:
            run_wrong_batch()
        except RuntimeError as error:
            raise kind("explained") from error

    with pytest.raises(kind) as launched:
        launch(job)
    assert gpu.reserved == 0
    assert "model(torch.ones(9" in "".join(traceback.format_exception(launched.value))
    with pytest.raises(kind) as _called:
        job(None, None)
    gc.collect()
    assert gpu.allocated > 0


def test_a_broken_device_does_not_hide_the_jobs_error(gpu, launch):
    def fail():
        raise torch.AcceleratorError("CUDA error: an illegal memory access was encountered")

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(torch.cuda, "empty_cache", fail)
        with pytest.raises(RuntimeError, match="cannot be multiplied"):
            launch(lambda *_: run_wrong_batch())


def test_cuda_is_not_initialised_for_a_job_that_did_not_use_it(launch, monkeypatch):
    monkeypatch.setattr(torch.cuda, "is_available", lambda: True)
    monkeypatch.setattr(torch.cuda, "_lazy_init", lambda: pytest.fail("CUDA was initialised"))
    monkeypatch.setattr(gc, "collect", lambda: pytest.fail("a collection takes time"))
    assert launch(lambda *_: "done") == "done"
    monkeypatch.undo()


def test_torch_is_not_imported():
    program = """
import sys
from nextscale.infra.hardware.gpu_memory import call_and_release_gpu_memory
call_and_release_gpu_memory(int)
sys.exit("torch" in sys.modules)
"""
    subprocess.run([sys.executable, "-c", program], check=True, timeout=DEADLINE_SECONDS)
