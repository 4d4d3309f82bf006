"""Without a GPU: attention's kernels fit the shared memory of every card, and use its tensor cores."""

from __future__ import annotations

import json
import re
import subprocess
from pathlib import Path

import pytest
import torch

SHARED_KIB = {70: 96, 75: 64, 80: 163, 86: 99, 89: 99, 90: 227, 100: 227, 120: 99}
"""The most shared memory of a block, by compute capability."""
TENSOR_COLUMNS = 512
"""The size of a B200's tensor memory, which holds the accumulators. Other cards have none."""
PHOTOS_CARDS = (75, 86, 90)
WIDTHS = (16, 32, 64, 128, 256)
"""All widths that heads are padded to."""


def measure(run, cases):
    """Return the FlexAttention kernels of each case, with the memory that they need."""
    return run("attention_memory.py", *map(json.dumps, cases))


def assert_fit(kernels, capability):
    assert {kernel["capability"] for kernel in kernels} == {capability}
    assert 0 < max(kernel["shared"] for kernel in kernels) <= 1024 * SHARED_KIB[capability], kernels
    assert all(kernel.get("tensor_columns", 0) <= TENSOR_COLUMNS for kernel in kernels)


@pytest.fixture(
    scope="module",
    params=[
        pytest.param("attention", marks=pytest.mark.integration),
        pytest.param("all", marks=pytest.mark.chaos),
    ],
)
def photos(run, request):
    """The kernels of a training step of `photos`, by compute capability."""
    return dict(zip(PHOTOS_CARDS, run("photos_kernels.py", request.param, *PHOTOS_CARDS), strict=True))


@pytest.mark.parametrize("capability", PHOTOS_CARDS)
def test_the_kernels_of_photos_are_built_for_the_card_and_fit_its_shared_memory(photos, capability):
    assert all(kernel["is_binary"] for kernel in photos[capability])
    assert_fit(photos[capability], capability)


@pytest.mark.parametrize(("capability", "expected"), [(86, True), (90, True), (75, False)])
def test_flex_attention_uses_tensor_cores_from_ampere_on(photos, capability, expected):
    """A T4 has tensor cores for fp16, but Triton does not use them. It therefore trains with buckets."""
    attention = [kernel for kernel in photos[capability] if "_tem_" in kernel["name"]]
    assert [kernel["uses_tensor_cores"] for kernel in attention] == [expected] * 2  # forward and backward


@pytest.mark.chaos
def test_the_memory_efficient_attention_of_a_t4_uses_tensor_cores_in_fp16_only():
    """Disassemble the kernels in torch's library. `HMMA` is the tensor cores' instruction."""
    triton, library = pytest.importorskip("triton"), Path(torch.__file__).parent / "lib/libtorch_cuda.so"
    if not library.exists():
        pytest.skip("needs torch for CUDA")
    tools = Path(triton.__file__).parent / "backends/nvidia/bin"
    pattern = rb"_Z\d+fmha_cutlass(?:F_f\d\d_aligned_64x64_rf|B_f\d\d_aligned_64x64_k64)_sm75\w+?ParamsE"
    names = {name.decode() for name in re.findall(pattern, library.read_bytes())}
    command = [tools / "cuobjdump", "-sass", "-arch", "sm_75", "-fun", ",".join(names), library]
    code = subprocess.run(command, env={"PATH": str(tools)}, capture_output=True, text=True).stdout
    kernels = re.findall(r"Function : _Z\d+fmha_cutlass([FB]_f\d\d)(.*?)(?=Function :|\Z)", code, re.DOTALL)
    expected = {"F_f16": True, "B_f16": True, "F_f32": False, "B_f32": False}  # forward and backward
    assert {name: "HMMA" in body for name, body in kernels} == expected


@pytest.mark.chaos
def test_fp32_heads_of_128_fit_an_rtx_3090_only_with_our_options(run):
    case = {"capability": 86, "dtype": "float32", "width": 128}
    ours, defaults = measure(run, [case, case | {"defaults": True}])
    assert_fit(ours, 86)
    assert max(kernel["shared"] for kernel in defaults) > 1024 * SHARED_KIB[86]


@pytest.mark.chaos
@pytest.mark.parametrize("capability", SHARED_KIB)
def test_heads_of_every_width_fit_in_every_precision(run, capability):
    dtypes = ("float32", "bfloat16") if capability >= 80 else ("float32",)
    cases = [
        {"capability": capability, "dtype": dtype, "width": width} for dtype in dtypes for width in WIDTHS
    ]
    for case, kernels in zip(cases, measure(run, cases), strict=True):
        if (case["dtype"], case["width"]) == ("float32", 256) and SHARED_KIB[capability] < 100:
            assert not kernels  # These heads are attended to without FlexAttention.
        else:
            assert len(kernels) == 2, case
            assert_fit(kernels, capability)


@pytest.mark.chaos
@pytest.mark.parametrize(("capability", "dtype"), [(75, "float32"), (86, "bfloat16")])
def test_unusual_shapes_fit_the_cards_with_the_least_memory_to_spare(run, capability, dtype):
    shapes = [
        {"width": 6},
        {"width": 100, "heads": (2, 2)},
        {"width": 128, "heads": (16, 1), "lengths": (100,)},  # torch would use its decoding kernel.
        {"width": 128, "heads": (28, 4), "lengths": (1000, 2000)},
    ]
    for kernels in measure(run, [{"capability": capability, "dtype": dtype} | shape for shape in shapes]):
        assert_fit(kernels, capability)
