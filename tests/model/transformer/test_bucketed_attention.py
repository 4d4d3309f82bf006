"""Before Ampere, a GPU attends to buckets of documents with `scaled_dot_product_attention`."""

from __future__ import annotations

from dataclasses import replace

import numpy as np
import pytest
import torch
from documents import CONFIG, SMALL, WIDE, image, text
from tests.model.pretend_gpu import pretend_gpu

from nextscale.model.transformer.attention import FlexPackedAttention, PackedAttention, pack_attention
from nextscale.model.transformer.bucketed_attention import BucketedAttention, group_by_length
from nextscale.model.transformer.layout import pack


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
