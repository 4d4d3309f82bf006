"""Without a GPU: the kernels of a training step compile for real cards, and those of attention are right.

This shows neither speed, nor what only a device can get wrong. Each program changes torch for its process.
"""

from __future__ import annotations

import json
import os
import subprocess
import sys
from importlib.util import find_spec
from pathlib import Path

import pytest
import torch

pytestmark = [
    pytest.mark.chaos,
    pytest.mark.skipif(not find_spec("triton") or not torch.version.cuda, reason="needs torch for CUDA"),
]

HERE = Path(__file__).parent
SHARED_KIB = {80: 163, 86: 99, 90: 227}
"""The most shared memory of a block, by compute capability."""


@pytest.fixture(scope="module")
def run(tmp_path_factory):
    """`run(program, *arguments, **environment)` -> what it prints last, from JSON."""
    library, installed = tmp_path_factory.mktemp("kernels") / "one_device.so", Path(torch.__file__).parent
    options = ["-std=c++20", "-shared", "-fPIC", "-I", installed / "include", "-L", installed / "lib"]
    source = [HERE / "one_device.cpp", "-ltorch_cpu", "-lc10"]
    subprocess.run([os.environ.get("CXX", "g++"), *options, *source, "-o", library], check=True)

    def call(program, *arguments, **environment):
        environment |= {"PYTHONPATH": os.pathsep.join(sys.path), "CUDA_VISIBLE_DEVICES": ""}
        command = [sys.executable, HERE / program, library, *map(str, arguments)]
        return json.loads(subprocess.check_output(command, env=os.environ | environment).splitlines()[-1])

    return call


@pytest.fixture(scope="module")
def steps(run):
    return {capability: run("compiled_step.py", capability) for capability in SHARED_KIB}


@pytest.mark.parametrize("capability", SHARED_KIB)
def test_every_kernel_of_a_7b_step_is_built_for_the_card_and_fits_its_shared_memory(steps, capability):
    kernels = steps[capability]["kernels"]
    assert {(kernel["capability"], kernel["is_binary"]) for kernel in kernels} == {(capability, True)}
    assert 0 < max(kernel["shared"] for kernel in kernels) <= 1024 * SHARED_KIB[capability]
    for part in (
        "tem_fused_flex_attention_0",
        "tem_fused_flex_attention_backward",
        "rms_norm",
        "silu_backward",
    ):
        assert any(part in kernel["name"] for kernel in kernels), part
    assert steps[capability]["learnt"]


def test_the_kernels_for_an_h100_would_not_fit_a_smaller_card(steps):
    """A negative control: the limit is one that kernels can exceed."""
    assert max(kernel["shared"] for kernel in steps[90]["kernels"]) > 1024 * SHARED_KIB[86]


def test_a_third_length_of_packs_compiles_nothing(steps):
    for first, second, third in (found["graphs"] for found in steps.values()):
        assert 0 < first <= second == third


def test_attention_kernels_give_the_results_and_gradients_of_the_cpu(run):
    found = run("interpreted_attention.py", TRITON_INTERPRET="1")
    assert sum("tem_fused_flex_attention" in name for name in found["kernels"]) == 2  # forward and backward
    assert all(error < 2e-3 for error in found["same"])
    # Negative controls: causal attention within scales, and attention across documents.
    assert all(error > 5e-2 for error in found["causal"] + found["merged"])


def test_the_planned_memory_is_that_of_compiled_steps(run):
    for name, (planned, counted) in run("step_memory.py").items():
        assert planned == pytest.approx(counted, rel=0.1), name
