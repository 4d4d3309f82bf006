"""`make gpu-test`, as far as it can be tried without a GPU."""

import copy
import json
import math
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

from bench.gpu import gpu_agreement, gpu_batches, gpu_photos, gpu_sampling
from bench.gpu.gpu_runs import compare_runs, judge_main_job
from bench.gpu.gpu_test import CASES, plan_waves, run_cases
from bench.gpu.gpu_timing import sum_busy_seconds

ROOT = Path(__file__).parents[2]

CHECKS = gpu_agreement.CHECKS | gpu_photos.CHECKS | gpu_batches.CHECKS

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
    check, is_whole_job = CHECKS[name], name in ("gradients", "Muon with passes", "captions")

    def pretended(device, dtype):
        pretend = pretend_gpu if is_whole_job else pretend_cuda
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


def test_a_main_job_that_loses_a_family_or_does_not_learn_fails():
    def passed(videos=3, errored=0, last_loss=1.0):
        kept = {
            "tokens/t2i": 5,
            "tokens/edit": 5,
            "tokens/subject": 5,
            "tokens/video": videos,
            "training/rl": 0,
        }
        assets = [{"asset": key, "counts": {"kept": one, "errored": errored}} for key, one in kept.items()]
        losses = {"last": {"loss/held_out": last_loss}}
        stages = dict.fromkeys(("training/pretrain_small", "training/pretrain_large"), losses)
        checks = judge_main_job({"assets": assets, "conserved": True, "losses": stages})
        return all(one["passed"] for one in checks.values())

    assert passed()
    assert not any([passed(videos=0), passed(errored=1), passed(last_loss=4.2), passed(last_loss=math.nan)])


@pytest.mark.parametrize("passes", [False, True])
@pytest.mark.parametrize("kind", gpu_sampling.KINDS)
def test_bf16_passes_the_checks_of_sampling_and_a_leftover_context_fails_them(passes, kind):
    model = gpu_sampling.load_model(passes, kind)
    calls, reference = gpu_sampling.build_calls(kind, model)[:3], gpu_sampling.write_with(model)

    def write_with_leftovers(requests, text):
        """The third call reads the contexts of the second, as a graph with a stale input would."""
        if requests[0].seed == calls[2][0].seed:
            requests = [
                replace(one, context=old.context) for one, old in zip(requests, calls[1], strict=True)
            ]
        return reference(requests, text)

    def check_in_half(write):
        compare = gpu_sampling.Comparison(write, reference)
        return (compare.check_greedy_tokens if kind == "texts" else compare.check_log_probabilities)(calls)

    assert check_in_half(gpu_sampling.write_with(copy.deepcopy(model).bfloat16()))["passed"]
    assert not check_in_half(write_with_leftovers)["passed"]
    found = gpu_sampling.Comparison(write_with_leftovers, reference).check_documents(calls)
    assert (found["passed"], found["equal_by_call"][:2]) == (False, [2, 2])


@pytest.mark.parametrize(("gib", "width"), [(125, 16), (80, 4), (math.inf, 1)])
def test_each_case_is_in_one_wave_that_fits(gib, width):
    waves = plan_waves(list(CASES), gib, width)
    assert sorted(name for wave in waves for name in wave) == sorted(CASES)
    assert all(len(wave) <= width and sum(CASES[name].gib for name in wave) <= gib for wave in waves)
    assert len(waves) == 3 or width < 16


def test_a_case_that_the_card_cannot_hold_is_skipped_with_the_reason():
    found = {name: one for name, one, _ in run_cases(["training/7b", "reduction"], "cuda", 21, 1, 60)}
    assert found == {
        "training/7b": {"": {"skipped": "needs 76 GiB, and 21 are usable"}},
        "reduction": {"": {"skipped": "needs 2 GPUs"}},
    }


def test_kernels_that_overlap_count_once():
    events = [{"ts": start, "dur": length} for start, length in ((20, 5), (0, 10), (2, 3), (8, 4))]
    assert sum_busy_seconds(events) == pytest.approx(17e-6)


def test_a_case_that_takes_too_long_fails_and_is_in_the_file(tmp_path):
    done = run("--device=cpu", "--only=networks/builtin", "--timeout=0.01", f"--output={tmp_path}/out.json")
    (check,) = json.loads((tmp_path / "out.json").read_text())["figures"]["checks"].values()
    assert (done.returncode, check["passed"], check["error"][-1]) == (1, False, "not finished after 0 s")


@pytest.mark.parametrize("part", ["training", "reduction", "generation", "pipeline", "main-job"])
def test_a_rehearsal_passes(part, tmp_path):
    done = run("--device", "cpu", "--only", part, "--output", tmp_path / "out.json")
    assert done.returncode == 0, done.stdout + done.stderr
    figures = json.loads((tmp_path / "out.json").read_text())["figures"]
    assert {one["passed"] for one in figures["checks"].values()} == {True}
    assert figures["unfinished"] == []
    if part in ("training", "generation"):
        assert len(figures["over_peer"]) >= 2
        assert all(one["kernels"] and one["busy"] for one in figures["checks"].values())
