"""`make gpu-test`, as far as it can be tried without a GPU."""

import os
import subprocess
import sys
from contextlib import nullcontext
from dataclasses import replace
from pathlib import Path

import pytest
from tests.model.pretend_cuda import pretend_cuda

from bench.gpu.gpu_agreement import CHECKS
from bench.gpu.gpu_test import compare_runs

ROOT = Path(__file__).parents[2]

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


def test_the_networks_agree_on_a_pretended_gpu_and_mixed_up_results_do_not():
    for name, check in CHECKS.items():

        def pretended(device, dtype, compute=check.compute, backward=name == "gradients"):
            is_pretended = device == "cuda" and not backward
            with pretend_cuda() if is_pretended else nullcontext():
                return compute("cuda" if is_pretended else "cpu", dtype).cpu()

        def mixed_up(device, dtype, compute=check.compute):
            return compute("cpu", dtype).roll(int(device == "cuda"), 0)

        assert replace(check, compute=pretended)("cuda")["passed"], name
        loosest = {"float32": min(check.least.values())}
        assert not replace(check, compute=mixed_up, least=loosest)("cuda")["passed"], name


def test_runs_that_differ_fail():
    def made(kept, loss):
        assets = [{"asset": "tokens/t2i", "counts": {"kept": kept}}]
        return {"assets": assets, "conserved": True, "losses": {"training/sft": {"last": {"loss": loss}}}}

    def passed(other):
        return [one["passed"] for one in compare_runs(made(5, 1.0), other).values()]

    assert passed(made(5, 1.02)) == [True, True]
    assert passed(made(4, float("nan"))) == [False, False]


@pytest.mark.parametrize("part", ["training", "reduction", "generation", "pipeline"])
def test_a_rehearsal_passes(part):
    done = run("--device", "cpu", "--only", part)
    assert done.returncode == 0, done.stdout + done.stderr
    assert "  ok " in done.stdout
