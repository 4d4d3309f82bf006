"""A training that runs out of memory or cannot compile goes on in a slower way, or names a setting."""

from __future__ import annotations

from functools import partial

import pytest
import torch
from tests.jobs.short_of_memory import advised, run_out_and_resume
from tests.pretend_gpu_machine import pretend_gpu_machine
from torch._dynamo.exc import TorchDynamoException

from nextscale.infra.errors import UserError
from nextscale.infra.hardware.out_of_memory import OutOfMemoryError
from nextscale.infra.job import Resources
from nextscale.infra.launching.launch import InProcessLauncher
from nextscale.infra.outputs.manifest import read_table
from nextscale.infra.reporter import SilentReporter
from nextscale.jobs.common.training.launching import workers as harness
from nextscale.jobs.common.training.launching.out_of_memory import Shortage, for_batches
from nextscale.jobs.common.training.reporting.publish import METRICS
from nextscale.jobs.train.run import for_stage, run
from nextscale.jobs.train.settings import HOW_IT_RUNS, Stage
from nextscale.model.transformer.model import NextScaleTransformer
from nextscale.model.transformer.network.kernels import is_compiler_on
from nextscale.model.transformer.sequence.joining import list_pack_spans


@pytest.mark.integration
def test_a_stage_continues_with_the_setting_that_its_error_names(make_spec, small_model):
    def train(report, **changes):
        run(make_spec("run", small_model, steps=4, **changes), report)

    assert run_out_and_resume(train) == ("stages.first.gradient_checkpointing", True)


class Lines(SilentReporter):
    def __init__(self):
        self.lines = []

    def log(self, line):
        self.lines.append(line)


def train_on_gpu(make_spec, name, fail=lambda _packs: None):
    """Return the losses and the lines about fallbacks. `fail` gets the number of packs of each pass."""
    spec = make_spec(name, steps=4, packs_per_step=2, workers=1).model_copy(
        update={"resources": Resources(gpus=1)}
    )
    report = Lines()

    def before(module, inputs):
        return fail(len(list_pack_spans(inputs[0]))) if isinstance(module, NextScaleTransformer) else None

    with pretend_gpu_machine(), torch.nn.modules.module.register_module_forward_pre_hook(before):
        InProcessLauncher().run("nextscale.jobs.train.run:run", spec, report)
    losses = read_table(f"{spec.output}/{METRICS}")["loss"].to_pylist()
    return losses, [line for line in report.lines if "continues from" in line]


@pytest.mark.integration
def test_a_full_gpu_and_a_failing_compiler_each_cost_one_line_and_change_no_loss(make_spec, monkeypatch):
    monkeypatch.setattr("nextscale.jobs.common.training.precision.PADDED_TO", 8)
    passes = []
    expected, lines = train_on_gpu(make_spec, "sound", passes.append)
    assert not lines
    assert passes == [1, 1, 2, 2, 2]

    def fail(packs):
        if is_compiler_on():
            raise TorchDynamoException("no C compiler\nand a long explanation")
        if packs > 1:
            raise torch.OutOfMemoryError("CUDA out of memory")

    found, lines = train_on_gpu(make_spec, "failing", fail)
    assert [line.partition(";")[0] for line in lines] == [
        "torch's compiler failed (no C compiler)",
        "a GPU ran out of memory",
    ]
    assert found == pytest.approx(expected, rel=1e-3)
    assert expected[0] != pytest.approx(expected[-1], rel=1e-3)


@pytest.mark.integration
def test_a_gpu_that_is_too_small_for_one_pack_still_gets_advice(make_spec):
    def fail(_packs):
        raise torch.OutOfMemoryError("CUDA out of memory")

    with pytest.raises(OutOfMemoryError, match="gradient_checkpointing: true"):
        train_on_gpu(make_spec, "run", fail)


@pytest.mark.integration
def test_a_compiler_that_fails_in_one_worker_is_turned_off_in_all(ray_session, tmp_path):
    def fail_to_compile(world, _task):
        if world.rank == 1:
            torch.compile(lambda x: -x, backend=lambda *_: 1 / 0)(torch.ones(1))
        world.barrier()

    report = Lines()
    harness.run_loop(fail_to_compile, 0, 2, Resources(gpus=0), str(tmp_path), report)
    (line,) = report.lines
    assert line.startswith("torch's compiler failed")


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
