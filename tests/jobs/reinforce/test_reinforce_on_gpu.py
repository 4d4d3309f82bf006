"""On a GPU, GRPO puts several groups into one batch, which changes its results only by rounding."""

from __future__ import annotations

from pathlib import Path

import numpy as np
import pytest
import torch
from tests.jobs.support import LEVEL
from tests.model.pretend_gpu import pretend_gpu
from tests.pretend_gpu_machine import pretend_gpu_machine

from nextscale.infra.errors import UserError
from nextscale.infra.job import JobSpec, Resources
from nextscale.infra.launching.launch import InProcessLauncher
from nextscale.infra.outputs.manifest import read_table
from nextscale.infra.reporter import SilentReporter
from nextscale.jobs.common.models.settings import Model
from nextscale.jobs.common.training.loop import Task
from nextscale.jobs.common.training.precision import INITIAL_SCALE
from nextscale.jobs.reinforce.groups import count_groups_at_once, draw, draw_groups, order_of
from nextscale.jobs.reinforce.policy import start_generator
from nextscale.jobs.reinforce.prompts import Prompt
from nextscale.jobs.reinforce.settings import Reinforcement, ReinforceSettings, ServedReward
from nextscale.model.transformer.network.decoder import Decoder


def make_settings(**changes):
    usual = {"level": "tiny", "steps": 2, "learning_rate": 1e-3, "warmup_steps": 0, "scales": 3}
    section = Reinforcement(**usual | {"pictures_per_prompt": 3, "kl_weight": 0.1} | changes)
    return ReinforceSettings(reinforcement=section, level=LEVEL, model=Model(preset="tiny"))


def name_inputs(models):
    return {"training/pretrain": [models[0]], "tokenizer/decoder": [models[1]]}


def test_groups_that_share_a_batch_are_those_that_a_cpu_generates_one_by_one(models):
    task = Task("", 0, name_inputs(models), make_settings(completions=2, pictures_per_prompt=2), "")
    generator, section = start_generator(task), task.settings.reinforcement
    orders = [order_of(generator, Prompt(text), 0, 0, n) for n, text in enumerate(["a cat", "a red dog"])]
    expected = [draw(generator, section, order) for order in orders]
    assert count_groups_at_once(generator, section, orders) == 1
    with pretend_gpu(capability=(6, 1)) as gpu:
        generator = start_generator(task, "cuda")
        found = list(draw_groups(generator, section, orders))
        assert count_groups_at_once(generator, section, orders) > 2
        gpu.memory = gpu.allocated + 2**20
        assert count_groups_at_once(generator, section, orders) == 1
    for (drawn, images), (right, right_images) in zip(found, expected, strict=True):
        assert np.array_equal(drawn.codes_GCN, right.codes_GCN)
        np.testing.assert_allclose(drawn.old_GP, right.old_GP, atol=1e-4)
        assert np.abs(np.array(images, int) - np.array(right_images)).max() <= 1
    assert not np.array_equal(found[0][0].codes_GCN, expected[1][0].codes_GCN)


def train_on_gpu(models, judge, folder: Path, capability=(6, 1), **changes):
    """Return the metrics of each step, and the number of backward passes. By default the card uses fp32."""
    rewards = {"bright": ServedReward(url=judge.url)}
    settings = make_settings(
        prompts=["a cat", "a red dog", "a star"], prompts_per_step=3, rewards=rewards, **changes
    )
    spec = JobSpec[ReinforceSettings](
        asset="training/rl",
        fingerprint="f",
        inputs=name_inputs(models),
        output=str(folder),
        settings=settings,
        resources=Resources(gpus=1),
    )
    with pretend_gpu_machine(capability=capability) as jobs:
        InProcessLauncher().run("nextscale.jobs.reinforce.run:run", spec, SilentReporter())
    passes = jobs["training/rl"].operators["_log_softmax_backward_data.default"]
    return read_table(str(folder / "data/metrics.parquet")).to_pydict(), passes


@pytest.mark.integration
def test_the_groups_of_a_step_share_a_micro_batch_unless_the_settings_save_memory(models, judge, tmp_path):
    found, passes = train_on_gpu(models, judge, tmp_path / "merged/rl")
    expected, more_passes = train_on_gpu(models, judge, tmp_path / "apart/rl", pictures_per_batch=2)
    assert (passes, more_passes) == (2, 2 * 3 * 2)
    for name in ("gradient_norm", "entropy", "kl", "reward/bright"):
        assert found[name] == pytest.approx(expected[name], rel=1e-3, abs=1e-7)
    assert found["gradient_norm"][0] != pytest.approx(found["gradient_norm"][1], rel=1e-3)


@pytest.mark.integration
def test_a_t4_skips_an_overflow_and_keeps_its_loss_scale_for_a_longer_training(models, judge, tmp_path):
    def overflow_once(module, _inputs, result):
        if isinstance(module, Decoder) and result.requires_grad:
            result.register_hook(lambda gradient: gradient * torch.inf)
            hook.remove()

    constant = {"capability": (7, 5), "final_learning_rate": 1}
    with torch.nn.modules.module.register_module_forward_hook(overflow_once) as hook:
        train_on_gpu(models, judge, tmp_path / "rl/short", **constant)
    found, passes = train_on_gpu(models, judge, tmp_path / "rl/long", steps=3, **constant)
    assert passes == 1  # The first two steps come from the checkpoint.
    assert found["gradient_scale"] == [INITIAL_SCALE, INITIAL_SCALE / 2, INITIAL_SCALE / 2]
    assert found["overflow"] == [1, None, None]
    assert all(norm > 0 for norm in found["gradient_norm"][1:])


@pytest.mark.integration
def test_rollouts_that_overflow_on_a_t4_name_the_setting_with_which_they_work(models, judge, tmp_path):
    def exceed_fp16(module, _inputs, result):
        return result * 2**20 / 2**20 if isinstance(module, torch.nn.RMSNorm) else None

    with torch.nn.modules.module.register_module_forward_hook(exceed_fp16):
        with pytest.raises(UserError, match=r"overflow float16.*--set reinforcement.gpu_precision=fp32"):
            train_on_gpu(models, judge, tmp_path / "rl", (7, 5), steps=1)
        found, _ = train_on_gpu(models, judge, tmp_path / "rl", (7, 5), steps=1, gpu_precision="fp32")
    assert "gradient_scale" not in found
