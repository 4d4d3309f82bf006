"""`make gpu-test`, as far as it can be tried without a GPU."""

import os
import subprocess
import sys
from contextlib import nullcontext
from dataclasses import replace
from pathlib import Path
from unittest.mock import patch

import pytest
import torch
from tests.model.pretend_cuda import pretend_cuda
from tests.model.pretend_gpu import pretend_gpu

from bench.gpu import gpu_agreement, gpu_photos
from bench.gpu.gpu_test import compare_runs

ROOT = Path(__file__).parents[2]

CHECKS = gpu_agreement.CHECKS | gpu_photos.CHECKS

pytestmark = pytest.mark.chaos


def run(*arguments):
    command = [sys.executable, "-m", "bench.gpu.gpu_test", *arguments]
    environment = os.environ | {"CUDA_VISIBLE_DEVICES": ""}
    return subprocess.run(command, capture_output=True, text=True, env=environment, cwd=ROOT)


def test_without_a_gpu_it_says_so_in_one_line():
    done = run()
    assert done.returncode == 2
    assert done.stderr.startswith("torch finds no GPU")
    assert done.stderr.count("\n") == 1


@pytest.mark.parametrize("name", CHECKS)
def test_a_network_agrees_on_a_pretended_gpu_and_mixed_up_results_do_not(name):
    check, has_backward = CHECKS[name], name in ("gradients", "Muon with passes")

    def pretended(device, dtype):
        pretend = pretend_gpu if has_backward else pretend_cuda
        with pretend() if device == "cuda" else nullcontext():
            return check.compute(device, dtype).cpu()

    def mixed_up(device, dtype):
        return check.compute("cpu", dtype).roll(int(device == "cuda"), 0)

    assert replace(check, compute=pretended)("cuda")["passed"]
    loosest = {"float32": min(check.least.values())}
    assert not replace(check, compute=mixed_up, least=loosest)("cuda")["passed"]


def test_muon_fails_its_check_without_autocast(monkeypatch):
    monkeypatch.setattr(
        "nextscale.jobs.common.training.optimizers.engine.mixed_precision", lambda *_: nullcontext()
    )
    with pytest.raises(AssertionError, match=r"multiplied in \{torch.float32\}"):
        CHECKS["Muon with passes"].compute("cpu", torch.bfloat16)


@pytest.mark.parametrize("name", ["decoding", "views"])
def test_a_t4_is_checked_in_fp32_alone(name):
    with pretend_cuda(), patch("torch.cuda.get_device_capability", return_value=(7, 5)):
        found = CHECKS[name]("cuda")
    assert found["passed"]
    assert found.keys() == {"passed", "measure", "float32"}


def test_runs_that_differ_fail():
    def made(kept, loss):
        assets = [{"asset": "tokens/t2i", "counts": {"kept": kept}}]
        return {"assets": assets, "conserved": True, "losses": {"training/sft": {"last": {"loss": loss}}}}

    def passed(other):
        return [one["passed"] for one in compare_runs(made(5, 1.0), other).values()]

    assert passed(made(5, 1.02)) == [True, True]
    assert passed(made(4, float("nan"))) == [False, False]


@pytest.mark.parametrize("part", ["training", "reduction", "generation", "pipeline", "photos-pipeline"])
def test_a_rehearsal_passes(part):
    done = run("--device", "cpu", "--only", part)
    assert done.returncode == 0, done.stdout + done.stderr
    assert "  ok " in done.stdout
