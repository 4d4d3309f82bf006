"""Before Ampere, a GPU attends to buckets of documents with `scaled_dot_product_attention`."""

from __future__ import annotations

from dataclasses import replace

import numpy as np
import pytest
import torch
from documents import CONFIG, SMALL, WIDE, image, text
from tests.model.pretend_gpu import pretend_gpu

from nextscale.model.transformer.network import bucketed_attention
from nextscale.model.transformer.network.attention import FlexPackedAttention, PackedAttention, pack_attention
from nextscale.model.transformer.network.bucketed_attention import BucketedAttention, group_by_length
from nextscale.model.transformer.sequence.layout import pack


def attend_and_differentiate(attend, length, width):
    torch.manual_seed(0)
    heads = [torch.randn(length, count, width, requires_grad=True) for count in (4, 2, 2)]
    mixed = attend(0, *heads)
    return mixed, *torch.autograd.grad(mixed, heads, torch.randn(mixed.shape))


@pytest.mark.parametrize("seed", range(4))
def test_results_and_gradients_equal_those_of_separate_documents(seed):
    rng = np.random.default_rng(seed)
    documents = [[text(int(rng.integers(1, 300))), image([SMALL, WIDE][n % 2])] for n in range(7)]
    config, width = replace(CONFIG, passes=4), [6, 16][seed % 2]
    length = pack(documents, config).spans[-1][1] + 5 * (seed // 2)
    batch = pack(documents, config, length)
    assert 1 < len(group_by_length(batch.spans)) < len(documents)
    expected = attend_and_differentiate(PackedAttention(batch), length, width)
    torch.testing.assert_close(attend_and_differentiate(BucketedAttention(batch), length, width), expected)
    causal = BucketedAttention(replace(batch, step_T=torch.arange(length)))
    assert not torch.allclose(attend_and_differentiate(causal, length, width)[0], expected[0], atol=0.01)


def test_launches_do_not_grow_with_the_documents_and_nothing_waits():
    def count(documents):
        with pretend_gpu(capability=(7, 5)) as gpu:
            batch = pack([[text(3 + n % 5), image(SMALL)] for n in range(documents)], CONFIG).to("cuda")
            pack_attention(batch)(0, *torch.zeros(3, len(batch.step_T), 2, 8, device="cuda"))
        assert not gpu.waits
        return gpu.operators.total()

    assert count(2) == count(40)


@pytest.mark.parametrize(
    ("capability", "kind"),
    [((7, 0), BucketedAttention), ((7, 5), BucketedAttention), ((8, 0), FlexPackedAttention)],
)
def test_only_gpus_before_ampere_use_buckets(capability, kind):
    with pretend_gpu(capability=capability):
        assert isinstance(pack_attention(pack([[text(4)]], CONFIG).to("cuda")), kind)


def test_the_inputs_meet_the_conditions_of_the_memory_efficient_kernel(monkeypatch):
    """Otherwise torch would copy the mask in every layer, or fall back to a kernel that stores all scores."""
    calls, attend = [], bucketed_attention.scaled_dot_product_attention
    monkeypatch.setattr(
        bucketed_attention, "scaled_dot_product_attention", lambda *x, **y: calls.append(x) or attend(*x, **y)
    )
    batch = pack([[text(3), image(SMALL)], [text(201)]], CONFIG)
    BucketedAttention(batch)(0, *(torch.zeros(len(batch.step_T), heads, 6).half() for heads in (6, 2, 2)))
    assert len(calls) == 2
    for *heads, mask in calls:
        assert {(x.shape[1], x.shape[3], x.stride(3), x.dtype) for x in heads} == {(6, 8, 1, mask.dtype)}
        assert (mask.stride(3), mask.stride(2) % 8) == (1, 0)
        assert (mask == 0).any(3).all()  # A query without a key would give NaN.
