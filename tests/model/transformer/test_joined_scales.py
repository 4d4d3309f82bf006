"""A GPU embeds all scales of a pack's images at once, with the results and gradients of the CPU."""

from __future__ import annotations

from dataclasses import replace

import numpy as np
import pytest
import torch
from documents import CODES, SMALL, WIDE, image, make_model, text
from tests.model.pretend_gpu import pretend_gpu

from nextscale.model.scales import square
from nextscale.model.transformer.sequence.layout import ImagePart, pack

EXTRAS = ("position", "neighbours", "source", "prompt")
DOCUMENTS = [
    [text(3), image(WIDE)],
    [image(SMALL, loss=False), text(2), image(WIDE)],
    [text(2), replace(image(SMALL), scales=2)],
    [text(1), replace(image(SMALL), scales=1)],
    [text(4), image(SMALL), image(SMALL, loss=False)],
    [text(5), image(WIDE)],
]


def embed_and_differentiate(model, batch, device):
    model.to(device).zero_grad()
    inputs = model.embed(batch.to(device))
    inputs.backward(torch.randn(inputs.shape, generator=torch.Generator().manual_seed(0)).to(device))
    return {"inputs": inputs.detach().cpu()} | {
        name: weight.grad.cpu() for name, weight in model.visual.named_parameters()
    }


@pytest.mark.parametrize("context_mode", ["shifted", "native", "final"])
@pytest.mark.parametrize("input_features", ["residual", "accumulated"])
@pytest.mark.parametrize(
    "options",
    [{}, {"passes": 4, "residual_convolutions": 2}, {"extra_inputs": EXTRAS, "passes": 16}],
    ids=["plain", "passes", "extras"],
)
def test_inputs_and_gradients_equal_those_of_the_cpu(context_mode, input_features, options):
    model = make_model(context_mode=context_mode, input_features=input_features, **options)
    batch = pack(DOCUMENTS, model.config)
    expected = embed_and_differentiate(model, batch, "cpu")
    assert all(one.any() for name, one in expected.items() if name != "filters.weight")
    with pretend_gpu():
        found = embed_and_differentiate(model, batch, "cuda")
    torch.testing.assert_close(found, expected, atol=1e-4, rtol=1e-4)


def test_every_weight_gets_a_gradient_from_a_pack_without_images():
    model = make_model(extra_inputs=EXTRAS, passes=4, residual_convolutions=2)
    with pretend_gpu():
        found = embed_and_differentiate(model, pack([[text(5)]], model.config), "cuda")
    assert not any(one.any() for name, one in found.items() if name != "inputs")


def test_a_scale_adds_few_operators_and_an_image_none():
    def count(sides, images):
        model, schedule = (
            make_model(extra_inputs=EXTRAS, passes=4, input_features="accumulated"),
            square(sides, 8),
        )
        model.visual.codebook.requires_grad_(False)  # as in a training with extra inputs
        codes = np.arange(schedule.tokens) % CODES
        batch = pack([[text(2), ImagePart(schedule, codes, codes)]] * images, model.config)
        with pretend_gpu() as gpu:
            model.to("cuda").embed(batch.to("cuda")).sum().backward()
        return gpu.operators.total()

    assert count([1, 2, 3], 2) == count([1, 2, 3], 9)
    assert 0 < count([1, 2, 3, 4], 2) - count([1, 2, 3], 2) <= 4
