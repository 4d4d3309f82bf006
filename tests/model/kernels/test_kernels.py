"""Without a GPU: the kernels of a training step compile for real cards, and those of attention are right.

This shows neither speed, nor what only a device can get wrong. Each program changes torch for its process.
"""

from __future__ import annotations

import pytest

pytestmark = pytest.mark.chaos

SHARED_KIB = {80: 163, 86: 99, 90: 227}
"""The most shared memory of a block, by compute capability."""


@pytest.fixture(scope="module")
def steps(run):
    return {capability: run("compiled_step.py", capability) for capability in SHARED_KIB}


@pytest.mark.parametrize("capability", SHARED_KIB)
def test_every_kernel_of_a_7b_step_is_built_for_the_card_and_fits_its_shared_memory(steps, capability):
    kernels = steps[capability]["kernels"]
    assert {(kernel["capability"], kernel["is_binary"]) for kernel in kernels} == {(capability, True)}
    assert 0 < max(kernel["shared"] for kernel in kernels) <= 1024 * SHARED_KIB[capability]
    for part in (
        "tem_fused_flex_attention_transpose",
        "tem_fused_flex_attention_backward",
        "rms_norm",
        "silu_backward",
        "log_softmax",
    ):
        assert any(part in kernel["name"] for kernel in kernels), part
    assert steps[capability]["learnt"]


def test_the_kernels_for_an_h100_would_not_fit_a_smaller_card(steps):
    """A negative control: the limit is one that kernels can exceed."""
    assert max(kernel["shared"] for kernel in steps[90]["kernels"]) > 1024 * SHARED_KIB[86]


def test_another_length_of_packs_compiles_nothing(steps):
    for first, second, third in (found["graphs"] for found in steps.values()):
        assert 0 < first == second == third


@pytest.mark.parametrize(
    "case",
    [(90, "float16", 128, 1), (86, "float16", 192, 16)],
    ids=["default tiles", "small tiles, padded heads and passes"],
)
def test_attention_kernels_give_the_results_and_gradients_of_the_cpu(run, case):
    found = run("interpreted_attention.py", *case, TRITON_INTERPRET="1")
    assert sum("_tem_" in name and "flex_attention" in name for name in found["kernels"]) == 2  # both passes
    assert all(error < 2e-3 for error in found["same"])
    # Negative controls: causal attention within scales, and attention across documents.
    assert all(error > 5e-2 for error in found["causal"] + found["merged"])


def test_the_planned_memory_is_that_of_compiled_steps(run):
    for name, (planned, counted) in run("step_memory.py").items():
        assert planned == pytest.approx(counted, rel=0.1), name
