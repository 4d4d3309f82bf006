"""A training that runs out of memory names a setting, and resumes once that is changed."""

from __future__ import annotations

from functools import partial

import pytest
import torch
from tests.jobs.short_of_memory import advised, run_out_and_resume

from nextscale.infra.errors import UserError
from nextscale.infra.hardware.out_of_memory import OutOfMemoryError
from nextscale.infra.job import Resources
from nextscale.infra.reporter import SilentReporter
from nextscale.jobs.common.training.launching import workers as harness
from nextscale.jobs.common.training.launching.out_of_memory import Shortage, for_batches
from nextscale.jobs.train.run import for_stage, run
from nextscale.jobs.train.settings import HOW_IT_RUNS, Stage


@pytest.mark.integration
def test_a_stage_continues_with_the_setting_that_its_error_names(make_spec, small_model):
    def train(report, **changes):
        run(make_spec("run", small_model, steps=4, **changes), report)

    assert run_out_and_resume(train) == ("stages.first.gradient_checkpointing", True)


def follow(shortage, **changes):
    """The settings that errors name one after another, if none helps, and the last fix."""
    stage, keys = Stage(level="a", steps=1, learning_rate=1, packing={"max_tokens": 64}, **changes), []
    while (fix := for_stage("first", stage, shortage)).startswith("Set"):
        setting, value = advised(fix)
        keys.append(setting.removeprefix("stages.first."))
        stage = stage.model_copy(update={keys[-1]: value})
    return keys, fix


def test_each_advice_for_a_stage_is_new_and_can_help():
    keys, last = follow(Shortage("gpu", workers=8))
    assert keys == ["gradient_checkpointing", "zero_stage", "offload_optimizer"]
    assert set(keys) <= HOW_IT_RUNS
    assert "lower `stages.first.packing.max_tokens`, which restarts training" in last
    assert follow(Shortage("gpu", workers=1))[0] == ["gradient_checkpointing", "offload_optimizer"]
    assert follow(Shortage("gpu", workers=8), optimizer="muon")[0] == ["gradient_checkpointing"]
    assert follow(Shortage("host", workers=8), offload_optimizer=True)[0] == ["offload_optimizer"]
    assert follow(Shortage("host", workers=8))[0] == []


def test_batches_are_halved_before_layers_are_computed_twice():
    advice = partial(for_batches, "tokenizer", "micro_batch", shortage=Shortage("gpu", workers=1))
    assert advised(advice(5, False)) == ("tokenizer.micro_batch", 2)
    assert advised(advice(1, False)) == ("tokenizer.gradient_checkpointing", True)
    assert advice(1, True).startswith("Use GPUs with more memory")


def caused_by(cause):
    error = UserError("the model cannot be read")
    error.__cause__ = cause
    return error


@pytest.mark.parametrize(
    ("error", "expected"),
    [
        (torch.OutOfMemoryError("CUDA out of memory. Tried to allocate 2 GiB"), "gpu"),
        (RuntimeError("CUDA error: CUBLAS_STATUS_ALLOC_FAILED when calling `cublasCreate(handle)`"), "gpu"),
        (caused_by(torch.OutOfMemoryError("CUDA out of memory")), "gpu"),
        (MemoryError(), "host"),
        (OSError(12, "Cannot allocate memory"), "host"),
        (OutOfMemoryError("a judge does not fit", "rewards", "its own"), "its own"),
        (UserError("the disk is full", "home", "another"), "another"),
    ],
)
def test_the_advice_is_for_the_memory_that_ran_out(error, expected, tmp_path, monkeypatch):
    def fail(*_):
        raise error

    monkeypatch.setattr(harness, "_count_gpus", lambda: 1)
    monkeypatch.setattr(harness, "_run_on_ray", fail)
    report = SilentReporter()
    with pytest.raises(UserError) as found:
        harness.run_loop(fail, 0, 1, Resources(gpus=1), str(tmp_path), report, less_memory=lambda one: one.of)
    assert found.value.fix == expected
