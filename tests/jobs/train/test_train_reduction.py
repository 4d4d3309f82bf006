"""Processes that compute in bf16 reduce their gradients in fp32, while the backward pass goes on."""

from __future__ import annotations

import math
from itertools import product
from pathlib import Path

import pytest
from tests.jobs.train.conftest import run_two

from nextscale.jobs.common.training.optimizers.deepspeed_setup import overlapped_bucket
from nextscale.model.meta_init import init_on_meta
from nextscale.model.transformer.config import TransformerConfig
from nextscale.model.transformer.model import NextScaleTransformer

EVERY_ENGINE = pytest.mark.parametrize(("zero_stage", "offload"), list(product((1, 2, 3), (False, True))))
BATCHES = 3
PROGRAM = Path(__file__).with_name("reductions.py").read_text(encoding="utf-8")


@pytest.fixture(scope="module")
def ranks(tmp_path_factory):
    return run_two(PROGRAM, tmp_path_factory.mktemp("reductions"))


def test_every_tensor_of_the_7b_model_fits_a_bucket_that_is_a_small_part_of_it():
    config = TransformerConfig.preset(
        "7b", text_vocabulary=152_064, codebook_size=32_768, codebook_width=40, end_id=0
    )
    with init_on_meta():
        sizes = [parameter.numel() for parameter in NextScaleTransformer(config).parameters()]
    assert max(sizes) <= overlapped_bucket(sizes) < sum(sizes) / 10


@pytest.mark.chaos
@EVERY_ENGINE
def test_most_gradients_are_reduced_before_the_backward_pass_ends(ranks, zero_stage, offload):
    for found in (rank[f"{zero_stage} {offload}"] for rank in ranks):
        assert found["optimizer"] == "DeepSpeedZeroOptimizer" + "_Stage3" * (zero_stage == 3)
        assert found["early"] > 2 * found["late"]
        assert found["early"] + found["late"] == pytest.approx(1 if zero_stage == 1 else BATCHES, rel=0.01)


@pytest.mark.chaos
def test_the_configuration_of_release_0_1_1_reduced_nothing_before(ranks):
    """A negative control."""
    for found in (rank["0.1.1"] for rank in ranks):
        assert (found["optimizer"], found["early"]) == ("BF16_Optimizer", 0)
        assert found["late"] == pytest.approx(1, rel=0.01)


@pytest.mark.chaos
@EVERY_ENGINE
def test_gradients_of_batches_and_processes_add_up_in_fp32(ranks, zero_stage, offload):
    for rank in ranks:
        assert rank[f"{zero_stage} {offload}"]["dtypes"] == ["torch.float32"]
        assert rank[f"{zero_stage} {offload}"]["error"] < 1e-5
        assert rank["error_in_bf16"] > 1e-3  # a negative control


@pytest.mark.chaos
@EVERY_ENGINE
def test_all_processes_start_from_the_fp32_weights_of_the_first(ranks, zero_stage, offload):
    assert all(rank[f"{zero_stage} {offload}"]["starts_exactly"] for rank in ranks)


@pytest.mark.chaos
@EVERY_ENGINE
def test_a_state_of_release_0_1_1_is_continued_also_past_a_step_that_is_left_out(ranks, zero_stage, offload):
    for rank in ranks:
        found, expected = rank[f"{zero_stage} {offload}"], rank["0.1.1"]
        assert not math.isfinite(found["next_norms"][0])
        assert found["next_norms"][1] == pytest.approx(expected["next_norms"][1], rel=1e-5)
        assert found["next_sum"] == pytest.approx(expected["next_sum"], rel=1e-6)


@pytest.mark.chaos
@EVERY_ENGINE
def test_a_checkpoint_holds_the_whole_state_although_nothing_is_gathered(ranks, zero_stage, offload):
    for found in (rank[f"{zero_stage} {offload}"]["checkpoint"] for rank in ranks):
        assert found["is_exact"]
        assert found["collectives"] == 0 < found["gathering"]
